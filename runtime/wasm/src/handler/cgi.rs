//! The Common Gateway Interface (RFC 3875) in WAGI's dialect: a command's arguments, environment and output. Pure.

use std::net::SocketAddr;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use percent_encoding::percent_decode_str;

use super::routes::{RouteMatch, authority};

/// The headers that get no variable. `HTTP_PROXY` would redirect the command's own requests.
const WITHHELD: [&str; 3] = ["authorization", "connection", "proxy"];

/// Why a command's output is not a CGI response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResponseError {
    #[error("no empty line ends the headers")]
    UnterminatedHeaders,
    /// Holds the start of the line.
    #[error("invalid header {0:?}")]
    InvalidHeader(String),
    #[error("there are too many headers")]
    TooManyHeaders,
    #[error("the headers have no Content-Type, Location or Status")]
    NoStatus,
}

/// The command's arguments, from the route's template.
pub(crate) fn arguments(template: &str, uri: &Uri) -> Vec<String> {
    let query = uri.query().unwrap_or_default().replace('&', " ");
    let line = template.replace("${SCRIPT_NAME}", uri.path()).replace("${ARGS}", &query);
    line.split_whitespace().map(str::to_owned).collect()
}

/// Whether variables can hold a request's path and headers unchanged: they are UTF-8, without NUL bytes.
pub(crate) fn fits_variables(head: &Parts) -> bool {
    let path = percent_decode_str(head.uri.path()).decode_utf8();
    path.is_ok_and(|path| !path.contains('\0')) && has_utf8_values(&head.headers)
}

/// Whether all values of these headers are UTF-8.
pub(crate) fn has_utf8_values(headers: &HeaderMap) -> bool {
    headers.values().all(|value| str::from_utf8(value.as_bytes()).is_ok())
}

/// The variables that describe a request which [fits them](fits_variables), and whose body has `length` bytes.
pub(crate) fn environment(
    head: &Parts,
    matched: &RouteMatch,
    client: SocketAddr,
    length: usize,
) -> Vec<(String, String)> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let server = authority(&head.uri, &head.headers).parse::<http::uri::Authority>().ok();
    let path = percent_decode_str(&matched.rest).decode_utf8_lossy().into_owned();
    let fixed = [
        ("AUTH_TYPE", String::new()),
        ("CONTENT_LENGTH", length.to_string()),
        ("CONTENT_TYPE", head.headers.get(CONTENT_TYPE).map(text).unwrap_or_default()),
        ("GATEWAY_INTERFACE", "CGI/1.1".to_owned()),
        ("PATH_INFO", path.clone()),
        ("PATH_TRANSLATED", path),
        ("QUERY_STRING", head.uri.query().unwrap_or_default().to_owned()),
        ("REMOTE_ADDR", client.ip().to_string()),
        ("REMOTE_HOST", client.ip().to_string()),
        ("REMOTE_USER", String::new()),
        ("REQUEST_METHOD", head.method.to_string()),
        ("SCRIPT_NAME", matched.prefix().to_owned()),
        ("SERVER_NAME", server.as_ref().map_or("localhost", |server| server.host()).to_owned()),
        ("SERVER_PORT", server.and_then(|server| server.port_u16()).unwrap_or(80).to_string()),
        ("SERVER_PROTOCOL", format!("{:?}", head.version)),
        ("SERVER_SOFTWARE", "WAGI/1".to_owned()),
    ];
    let variable =
        |prefix: &str, name: &str| format!("{prefix}{}", name.to_ascii_uppercase().replace('-', "_"));
    let of_route = matched
        .route_info(&head.uri, &head.headers, client)
        .into_iter()
        .map(|(name, value)| (variable(if name == "path-info" { "X_RAW_" } else { "X_" }, &name), value));
    // A name with an underscore would get the variable of another header.
    let passed =
        head.headers.keys().filter(|name| !WITHHELD.contains(&name.as_str()) && !name.as_str().contains('_'));
    let of_headers = passed.map(|name| {
        let values: Vec<_> = head.headers.get_all(name).iter().map(text).collect();
        (variable("HTTP_", name.as_str()), values.join(if name == "cookie" { "; " } else { ", " }))
    });
    fixed
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .chain(of_route)
        .chain(of_headers)
        .collect()
}

/// Splits the command's output into a response's status, headers and body.
///
/// # Errors
/// What is wrong with the output.
pub(crate) fn parse_response(output: &Bytes) -> Result<(StatusCode, HeaderMap, Bytes), ResponseError> {
    let mut status = None;
    let mut headers = HeaderMap::new();
    let mut offset = 0;
    let mut lines = output.split_inclusive(|byte| *byte == b'\n');
    loop {
        let line = lines.next().ok_or(ResponseError::UnterminatedHeaders)?;
        offset += line.len();
        let line = line.trim_ascii_end();
        if line.is_empty() {
            break;
        }
        let invalid =
            || ResponseError::InvalidHeader(String::from_utf8_lossy(line).chars().take(100).collect());
        let mut parts = line.splitn(2, |byte| *byte == b':').map(<[u8]>::trim_ascii);
        let (name, value) = parts.next().zip(parts.next()).ok_or_else(invalid)?;
        let name = HeaderName::from_bytes(name).map_err(|_| invalid())?;
        if name == "status" {
            let code = value.split(|byte| *byte == b' ').next().unwrap_or_default();
            status = Some(StatusCode::from_bytes(code).map_err(|_| invalid())?);
        } else if name != CONTENT_LENGTH && name != TRANSFER_ENCODING {
            let value = HeaderValue::from_bytes(value).map_err(|_| invalid())?;
            headers.try_append(name, value).map_err(|_| ResponseError::TooManyHeaders)?;
        }
    }
    let status = match status {
        Some(status) => status,
        None if headers.contains_key(LOCATION) => StatusCode::FOUND,
        None if headers.contains_key(CONTENT_TYPE) => StatusCode::OK,
        None => return Err(ResponseError::NoStatus),
    };
    Ok((status, headers, output.slice(offset..)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handler::routes::Routes;

    #[test]
    fn output_becomes_a_response() {
        for (output, status, body) in [
            ("Content-Type: text/plain\n\nhello\n\nmore", 200, "hello\n\nmore"),
            ("Status: 404 Not Found\r\n\r\n", 404, ""),
            ("Location: /other\n\n", 302, ""),
            ("location: /other\nstatus: 301\n\nx", 301, "x"),
        ] {
            let (found, _, rest) = parse_response(&output.into()).unwrap();
            assert_eq!((found.as_u16(), &rest[..]), (status, body.as_bytes()), "{output}");
        }
        let cookies = "Status: 200\nSet-Cookie: a=1\nSet-Cookie: b=2\n\n".into();
        assert_eq!(parse_response(&cookies).unwrap().1.get_all("set-cookie").iter().count(), 2);
        for invalid in ["", "hello\n", "Content-Type: a\n", "X-Other: a\n\n", "Status: ok\n\n"] {
            assert!(parse_response(&invalid.into()).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_request_becomes_variables_and_arguments() {
        let request =
            http::Request::post("/cgi/a%20b?x=1&y").header("host", "shop:81").header("proxy", "evil");
        let (head, ()) = request.header("content-type", "text/csv").body(()).unwrap().into_parts();
        let mut routes = Routes::new("");
        routes.insert("/cgi/...", ()).unwrap();
        let variables =
            environment(&head, &routes.find(head.uri.path()).unwrap().1, "10.0.0.1:5".parse().unwrap(), 3);
        let value =
            |name: &str| variables.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str());
        for (name, expected) in [
            ("CONTENT_LENGTH", "3"),
            ("CONTENT_TYPE", "text/csv"),
            ("HTTP_HOST", "shop:81"),
            ("PATH_INFO", "/a b"),
            ("QUERY_STRING", "x=1&y"),
            ("SCRIPT_NAME", "/cgi"),
            ("SERVER_PORT", "81"),
            ("X_MATCHED_ROUTE", "/cgi/..."),
            ("X_RAW_PATH_INFO", "/a%20b"),
        ] {
            assert_eq!(value(name), Some(expected), "{name}");
        }
        assert_eq!(value("HTTP_PROXY"), None);
        assert_eq!(arguments("${SCRIPT_NAME} ${ARGS}", &head.uri), ["/cgi/a%20b", "x=1", "y"]);
    }

    #[test]
    fn bytes_that_are_not_utf8_are_refused_in_a_request_and_kept_in_a_response() {
        let fits = |path: &str, value: &[u8]| {
            fits_variables(&http::Request::get(path).header("x-name", value).body(()).unwrap().into_parts().0)
        };
        assert!(fits("/m%C3%A4rz?%E4", "märz".as_bytes()));
        assert!(!fits("/m%E4rz", b"a"));
        assert!(!fits("/a%00", b"a"));
        assert!(!fits("/", b"m\xe4rz"));
        let (_, headers, _) = parse_response(&Bytes::from_static(b"Location: /m\xe4rz\n\n")).unwrap();
        assert_eq!(headers[LOCATION].as_bytes(), b"/m\xe4rz");
    }
}
