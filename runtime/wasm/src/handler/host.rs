//! The host that a request names.
//!
//! wasmtime refuses a request of WASI 0.3 with an unclear host by an error that ends the instance, with the requests of other
//! clients. So such a request is refused before it gets there.

use http::header::{HOST, HeaderValue};
use http::uri::Authority;
use http::{Request, Version};

/// Why a request names no host.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum HostError {
    #[error("no Host header")]
    Missing,
    #[error("more than one Host header")]
    Repeated,
    #[error("the host is not a name or an address with an optional port")]
    Invalid,
}

/// Gives a request exactly one valid `Host` header. The authority of an absolute URL replaces the header. A request that may
/// omit the host gets the pod's name, `own`.
pub(super) fn normalize<B>(request: &mut Request<B>, own: &str) -> Result<(), HostError> {
    let mut headers = request.headers().get_all(HOST).iter();
    let header = headers.next();
    if headers.next().is_some() {
        return Err(HostError::Repeated);
    }
    let host = match (request.uri().authority(), header) {
        (Some(authority), _) => authority.as_str(),
        (None, Some(header)) if !header.is_empty() => return check(header.as_bytes()),
        (None, None) if request.version() >= Version::HTTP_11 => return Err(HostError::Missing),
        (None, _) if check(own.as_bytes()).is_ok() => own,
        (None, _) => "localhost",
    };
    check(host.as_bytes())?;
    let host = HeaderValue::from_bytes(host.as_bytes()).map_err(|_| HostError::Invalid)?;
    request.headers_mut().insert(HOST, host);
    Ok(())
}

fn check(text: &[u8]) -> Result<(), HostError> {
    let authority = Authority::try_from(text).map_err(|_| HostError::Invalid)?;
    // The parser also accepts a user's name, and any text for the port.
    let is_plain = match authority.as_str().strip_prefix(authority.host()) {
        Some("") => true,
        Some(rest) => rest.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok()),
        None => false,
    };
    if is_plain && !authority.host().is_empty() { Ok(()) } else { Err(HostError::Invalid) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host_of(version: Version, target: &str, headers: &[&str]) -> Result<String, HostError> {
        let builder = Request::get(target).version(version);
        let mut request =
            headers.iter().fold(builder, |builder, host| builder.header(HOST, *host)).body(()).unwrap();
        normalize(&mut request, "pod")?;
        Ok(request.headers()[HOST].to_str().unwrap().to_owned())
    }

    #[test]
    fn a_request_gets_one_valid_host_or_is_refused() {
        assert_eq!(host_of(Version::HTTP_11, "/", &["[::1]:80"]).unwrap(), "[::1]:80");
        assert_eq!(host_of(Version::HTTP_11, "/", &[""]).unwrap(), "pod");
        assert_eq!(host_of(Version::HTTP_10, "/", &[]).unwrap(), "pod");
        assert_eq!(host_of(Version::HTTP_11, "http://a/", &[]).unwrap(), "a");
        assert_eq!(host_of(Version::HTTP_2, "http://a/", &["b"]).unwrap(), "a");
        assert_eq!(host_of(Version::HTTP_11, "/", &[]), Err(HostError::Missing));
        assert_eq!(host_of(Version::HTTP_11, "/", &["a", "a"]), Err(HostError::Repeated));
        for host in ["a b", "a@a", "a:", "a:http", "a:65536", ":80"] {
            assert_eq!(host_of(Version::HTTP_11, "/", &[host]), Err(HostError::Invalid), "{host}");
        }
    }
}
