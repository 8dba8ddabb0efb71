//! `wget` and `curl`: HTTP as far as probes, scripts and courses use it.

use std::io;
use std::time::Duration;

use crate::options::{Given, Known};
use crate::path;
use crate::process::{Failure, Outcome, Process, about, describe};
use crate::reactor;
use crate::stream::Stream;
use crate::sys::container::Tls;
use crate::sys::{self, Event, How, Request, Response};
use crate::text;

/// Redirections that are followed.
const MAX_REDIRECTS: u32 = 10;

/// The request's options.
#[derive(Clone, Default)]
struct Wanted {
    method: String,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
    tls: Option<Tls>,
    follows: bool,
    limit: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Url {
    secure: bool,
    authority: String,
    path: String,
    user: Option<String>,
}

impl Url {
    fn read(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let secure = match scheme {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(end);
        let path = path.split('#').next().unwrap_or_default();
        let (user, authority) = match authority.rsplit_once('@') {
            Some((user, authority)) => (Some(user.to_owned()), authority),
            None => (None, authority),
        };
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        (!authority.is_empty()).then(|| Self { secure, authority: authority.to_owned(), path, user })
    }

    /// Where a redirection leads.
    fn join(&self, location: &str) -> Option<Self> {
        if location.contains("://") {
            return Self::read(location);
        }
        let scheme = if self.secure { "https" } else { "http" };
        if let Some(rest) = location.strip_prefix("//") {
            return Self::read(&format!("{scheme}://{rest}"));
        }
        let path = if location.starts_with('/') {
            location.to_owned()
        } else {
            let path = self.path.split('?').next().unwrap_or("/");
            format!("{}/{location}", path.rsplit_once('/').map_or("", |(above, _)| above))
        };
        Some(Self { path, ..self.clone() })
    }

    fn file_name(&self) -> &str {
        let path = self.path.split('?').next().unwrap_or_default();
        match path::base_name(path) {
            "" => "index.html",
            name => name,
        }
    }
}

fn header<'a>(response: &'a Response, wanted: &str) -> Option<&'a str> {
    response
        .headers
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(wanted))
        .map(|(_, value)| value.as_str())
}

/// Asks, and follows redirections if that is wanted.
async fn fetch(mut url: Url, wanted: &Wanted) -> io::Result<(Url, Response)> {
    let mut wanted = wanted.clone();
    for _ in 0..=MAX_REDIRECTS {
        let mut headers = wanted.headers.clone();
        if let Some(user) = &url.user {
            let encoded = crate::tools::encode::encode(user.as_bytes());
            headers
                .push(("Authorization".to_owned(), format!("Basic {}", String::from_utf8_lossy(&encoded))));
        }
        if !wanted.body.is_empty() {
            add_header(&mut headers, "Content-Length", &wanted.body.len().to_string());
        }
        let request = Request {
            tls: wanted.tls.as_ref().filter(|_| url.secure),
            method: &wanted.method,
            secure: url.secure,
            authority: &url.authority,
            path: &url.path,
            headers: &headers,
            body: &wanted.body,
        };
        let response = reactor::within(wanted.limit, sys::http(request)).await?;
        let moved = matches!(response.status, 301 | 302 | 303 | 307 | 308) && wanted.follows;
        let next = header(&response, "location").filter(|_| moved).and_then(|location| url.join(location));
        let Some(mut next) = next else { return Ok((url, response)) };
        if next.authority == url.authority {
            next.user = url.user.take();
        } else {
            // What was meant for one server is not told another.
            wanted.headers.retain(|(name, _)| {
                !["authorization", "cookie", "host"].contains(&&*name.to_ascii_lowercase())
            });
        }
        if response.status <= 303 && wanted.method != "HEAD" {
            wanted.method = "GET".to_owned();
            wanted.body.clear();
        }
        url = next;
    }
    Err(io::Error::other("too many redirections"))
}

/// A header as it is written on the command line.
fn header_line(text: &str) -> Option<(String, String)> {
    text.split_once(':').map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
}

/// Adds a header unless the user has given it.
fn add_header(headers: &mut Vec<(String, String)>, name: &str, value: &str) {
    if !headers.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) {
        headers.push((name.to_owned(), value.to_owned()));
    }
}

/// The settings of TLS in the options of both programs, if there are any.
async fn tls(given: &Given, process: &Process) -> Result<Option<Tls>, Failure> {
    let read = async |letter| match given.value(letter) {
        Some(path) => Ok::<_, Failure>(Some(process.open_input(path)?.read_all().await?)),
        None => Ok(None),
    };
    let (authorities, key, insecure) = (read('a').await?, read('y').await?, given.has('k'));
    let identity = read('E').await?.map(|chain| (chain.clone(), key.unwrap_or(chain)));
    Ok(given.last_of("aEk").map(|_| Tls { authorities, identity, alpn: None, insecure }))
}

/// The options of `wget`.
const WGET: Known<'static> = Known {
    letters: "qSO:T:t:P:U:cY:nH:D:skvF:a:E:y:",
    long: &[
        ("quiet", 'q'),
        ("no-verbose", 'v'),
        ("server-response", 'S'),
        ("output-document", 'O'),
        ("timeout", 'T'),
        ("tries", 't'),
        ("user-agent", 'U'),
        ("directory-prefix", 'P'),
        ("header", 'H'),
        ("post-data", 'D'),
        ("post-file", 'F'),
        ("spider", 's'),
        ("no-check-certificate", 'k'),
        ("ca-certificate", 'a'),
        ("certificate", 'E'),
        ("private-key", 'y'),
        ("proxy", 'Y'),
        ("continue", 'c'),
    ],
    first_operand_ends: false,
};

pub async fn wget(process: &mut Process) -> Outcome {
    let given = WGET.read(&process.arguments)?;
    let wanted = wget_request(&given, process).await?;
    if given.operands.is_empty() {
        return Err(Failure::new("missing URL"));
    }
    for operand in &given.operands {
        let url =
            Url::read(operand).ok_or_else(|| Failure::new(format!("not an http or ftp url: {operand}")))?;
        if !given.has('q') {
            process.errors.write(format!("Connecting to {}\n", url.authority).as_bytes()).await?;
        }
        let answer = fetch(url.clone(), &wanted).await;
        let (_, response) = answer.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Failure::new(format!("bad address '{}'", url.authority)),
            _ => Failure::new(format!(
                "can't connect to remote host ({}): {}",
                url.authority,
                describe(&error)
            )),
        })?;
        if given.has('S') {
            process.errors.write(head(&response, "  ").as_bytes()).await?;
        }
        if response.status >= 400 {
            return Err(Failure::new(format!("server returned error: HTTP/1.1 {}", reason(response.status))));
        }
        if !given.has('s') {
            save(&given, &url, response, process).await?;
        }
    }
    Ok(0)
}

/// The request that the options of `wget` describe.
async fn wget_request(given: &Given, process: &Process) -> Result<Wanted, Failure> {
    let mut headers: Vec<_> = given.values('H').filter_map(header_line).collect();
    headers.push(("User-Agent".to_owned(), given.value('U').unwrap_or("Wget").to_owned()));
    let mut body = given.value('D').map(|text| text.as_bytes().to_vec());
    if let Some(path) = given.value('F') {
        body = Some(process.open_input(path)?.read_all().await?);
    }
    if body.is_some() {
        add_header(&mut headers, "Content-Type", "application/x-www-form-urlencoded");
    }
    let method = if body.is_some() { "POST" } else { "GET" }.to_owned();
    let limit = given.value('T').and_then(text::duration);
    Ok(Wanted {
        method,
        headers,
        body: body.unwrap_or_default(),
        tls: tls(given, process).await?,
        follows: true,
        limit,
    })
}

/// Writes the body of a response to the file that the options of `wget` name, or to standard output.
async fn save(given: &Given, url: &Url, response: Response, process: &mut Process) -> Result<(), Failure> {
    let name = given.value('O').unwrap_or(url.file_name()).to_owned();
    let output = if name == "-" {
        process.out.stream().clone()
    } else {
        let name = match given.value('P') {
            Some(directory) if !given.has('O') => path::below(directory, &name),
            _ => name.clone(),
        };
        process.open(&name, How::Write).map_err(about(&name))?
    };
    crate::tools::streams::copy(&Stream::input(response.body), &output).await?;
    if !given.has('q') && name != "-" {
        process.errors.write(format!("'{name}' saved\n").as_bytes()).await?;
    }
    Ok(())
}

/// A status with the words that belong to it.
fn reason(status: u16) -> String {
    let words = match status {
        200 => "OK",
        201 => "Created",
        204 => "No Content",
        301 => "Moved Permanently",
        302 => "Found",
        304 => "Not Modified",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        500 => "Internal Server Error",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        _ => "",
    };
    format!("{status} {words}").trim_end().to_owned()
}

fn head(response: &Response, indent: &str) -> String {
    let mut text = format!("{indent}HTTP/1.1 {}\r\n", reason(response.status));
    response.headers.iter().for_each(|(name, value)| text.push_str(&format!("{indent}{name}: {value}\r\n")));
    text
}

const CURL: Known<'_> = Known {
    letters: "sSfLIivkGj:a:E:y:r:o:OX:d:H:m:w:u:A:T:C:R:B:e:b:N",
    long: &[
        ("silent", 's'),
        ("show-error", 'S'),
        ("fail", 'f'),
        ("location", 'L'),
        ("head", 'I'),
        ("include", 'i'),
        ("verbose", 'v'),
        ("insecure", 'k'),
        ("cacert", 'a'),
        ("cert", 'E'),
        ("key", 'y'),
        ("get", 'G'),
        ("output", 'o'),
        ("remote-name", 'O'),
        ("request", 'X'),
        ("data", 'd'),
        ("data-raw", 'r'),
        ("data-binary", 'B'),
        ("json", 'j'),
        ("header", 'H'),
        ("max-time", 'm'),
        ("connect-timeout", 'C'),
        ("write-out", 'w'),
        ("user", 'u'),
        ("user-agent", 'A'),
        ("upload-file", 'T'),
        ("retry", 'R'),
        ("cookie", 'b'),
        ("referer", 'e'),
        ("no-buffer", 'N'),
    ],
    first_operand_ends: false,
};

/// The request that the options of `curl` describe.
async fn curl_request(given: &Given, process: &Process) -> Result<Wanted, Failure> {
    let mut body: Vec<Vec<u8>> = given.values('r').map(Into::into).collect();
    for data in given.values('d').chain(given.values('B')).chain(given.values('j')) {
        body.push(match data.strip_prefix('@') {
            Some(path) => process.open_input(path)?.read_all().await?,
            None => data.as_bytes().to_vec(),
        });
    }
    let mut headers: Vec<_> = given.values('H').filter_map(header_line).collect();
    let mut add = |name: &str, value: &str| add_header(&mut headers, name, value);
    if given.has('j') {
        add("Accept", "application/json");
        add("Content-Type", "application/json");
    }
    add("User-Agent", given.value('A').unwrap_or("curl"));
    add("Accept", "*/*");
    if !body.is_empty() {
        add("Content-Type", "application/x-www-form-urlencoded");
    }
    given.value('b').into_iter().for_each(|cookies| add("Cookie", cookies));
    given.value('e').into_iter().for_each(|page| add("Referer", page));
    let uploads = given.value('T');
    let method = match given.value('X') {
        Some(method) => method,
        None if given.has('I') => "HEAD",
        None if uploads.is_some() => "PUT",
        None if !body.is_empty() && !given.has('G') => "POST",
        None => "GET",
    };
    let mut wanted = Wanted {
        method: method.to_owned(),
        headers,
        body: body.join(&b'&'),
        tls: tls(given, process).await?,
        follows: given.has('L'),
        limit: given.value('m').or(given.value('C')).and_then(text::duration),
    };
    if let Some(path) = uploads {
        wanted.body = process.open_input(path)?.read_all().await?;
    }
    Ok(wanted)
}

/// Repeats a request after a timeout or a passing failure of the server, with growing pauses.
async fn fetch_again(url: &Url, wanted: &Wanted, retries: u32) -> io::Result<(Url, Response)> {
    for retry in 0..retries {
        match fetch(url.clone(), wanted).await {
            Ok((_, Response { status: 408 | 429 | 500 | 502..=504, .. })) => {}
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
            answer => return answer,
        }
        reactor::wait(Event::after(Duration::from_secs(1 << retry.min(9)))).await;
    }
    fetch(url.clone(), wanted).await
}

pub async fn curl(process: &mut Process) -> Outcome {
    let given = CURL.read(&process.arguments)?;
    let mut wanted = curl_request(&given, process).await?;
    let query = if given.has('G') { std::mem::take(&mut wanted.body) } else { Vec::new() };
    let quiet = given.has('s') && !given.has('S');
    let mut code = 0;
    for operand in &given.operands {
        let Some(mut url) = Url::read(operand) else {
            return Err(Failure::Message(3, format!("(3) URL rejected: {operand}")));
        };
        url.user = given.value('u').map(str::to_owned).or(url.user);
        if !query.is_empty() {
            url.path.push(if url.path.contains('?') { '&' } else { '?' });
            url.path += &String::from_utf8_lossy(&query);
        }
        let done = match fetch_again(&url, &wanted, given.number('R')?.unwrap_or(0)).await {
            Ok(answer) => receive(process, &given, answer).await?,
            Err(error) => {
                let (code, why) = match error.kind() {
                    io::ErrorKind::NotFound => (6, format!("Could not resolve host: {}", url.authority)),
                    io::ErrorKind::TimedOut => (28, "Operation timed out".to_owned()),
                    io::ErrorKind::InvalidData if url.secure => (60, describe(&error)),
                    _ => (7, format!("Failed to connect to {}: {}", url.authority, describe(&error))),
                };
                Err((code, why))
            }
        };
        if let Err((failed, why)) = done {
            code = failed;
            if !quiet {
                process.complain(format!("({code}) {why}")).await;
            }
            if let Some(pattern) = given.value('w').filter(|_| failed != 22) {
                process.out.add(report(pattern, 0, 0));
            }
        }
    }
    Ok(code)
}

/// Takes an answer in; the inner error is curl's own code and text.
async fn receive(
    process: &mut Process,
    given: &crate::options::Given,
    (url, response): (Url, Response),
) -> Result<Result<(), (i32, String)>, Failure> {
    let status = response.status;
    if given.has('v') {
        process.errors.write(head(&response, "< ").as_bytes()).await?;
    }
    let failed = given.has('f') && status >= 400;
    let mut size = 0;
    if !failed {
        let name = given.value('o').or(given.has('O').then(|| url.file_name()));
        let output = match name {
            None | Some("-") => process.out.stream().clone(),
            Some(name) => process.open(name, How::Write).map_err(about(name))?,
        };
        process.out.flush().await?;
        if given.has('i') || given.has('I') {
            output.write((head(&response, "") + "\r\n").as_bytes()).await?;
        }
        size = crate::tools::streams::copy(&Stream::input(response.body), &output).await?;
    }
    if let Some(pattern) = given.value('w') {
        process.out.add(report(pattern, status, size));
    }
    Ok(if failed { Err((22, format!("The requested URL returned error: {status}"))) } else { Ok(()) })
}

/// What `-w` prints.
fn report(pattern: &str, status: u16, size: u64) -> Vec<u8> {
    let text = pattern
        .replace("%{http_code}", &format!("{status:03}"))
        .replace("%{response_code}", &format!("{status:03}"))
        .replace("%{size_download}", &size.to_string());
    text::unescape(&text, false).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_and_followed() {
        let show = |url: Option<Url>| url.map(|url| format!("{} {}{}", url.secure, url.authority, url.path));
        for (text, expected) in [
            ("http://a:80/b?c#d", Some("false a:80/b?c")),
            ("web", Some("false web/")),
            ("https://u:p@a", Some("true a/")),
            ("http://a?x", Some("false a/?x")),
            ("ftp://a", None),
            ("http:///x", None),
        ] {
            assert_eq!(show(Url::read(text)).as_deref(), expected, "{text}");
        }
        let url = Url::read("http://a/b/c?d").unwrap();
        for (location, expected) in
            [("/x", "false a/x"), ("y", "false a/b/y"), ("https://z/", "true z/"), ("//q/r", "false q/r")]
        {
            assert_eq!(show(url.join(location)).as_deref(), Some(expected), "{location}");
        }
    }
}
