//! A Service that a program of the node's machine serves, in place of pods.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use sampan_api::names::is_dns1123_label;

/// The longest path of a Unix socket on all systems, in bytes.
const MAX_PATH_BYTES: usize = 103;

/// See the module's description. It is written as `NAMESPACE/NAME=PATH`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalService {
    /// The Service's namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Where the program listens.
    pub listener: Listener,
}

/// Where a program of the machine listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listener {
    /// On a Unix socket.
    Unix(PathBuf),
    /// On a TCP port.
    Tcp(SocketAddr),
}

/// Why a text is no [`LocalService`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLocalService {
    /// It does not name a Service.
    #[error("expected a Service as NAMESPACE/NAME, such as default/firmware")]
    Name,
    /// It names no socket.
    #[error("expected =PATH after the Service, with an absolute path of at most {MAX_PATH_BYTES} bytes")]
    Path,
}

impl LocalService {
    /// For the Service `NAMESPACE/NAME`.
    pub fn new(service: &str, listener: Listener) -> Result<Self, InvalidLocalService> {
        let (namespace, name) = service.split_once('/').ok_or(InvalidLocalService::Name)?;
        if [namespace, name].iter().any(|label| !is_dns1123_label(label).is_empty()) {
            return Err(InvalidLocalService::Name);
        }
        Ok(Self { namespace: namespace.to_owned(), name: name.to_owned(), listener })
    }
}

impl FromStr for LocalService {
    type Err = InvalidLocalService;

    fn from_str(text: &str) -> Result<Self, InvalidLocalService> {
        match text.split_once('=') {
            Some((service, path)) if path.starts_with('/') && path.len() <= MAX_PATH_BYTES => {
                Self::new(service, Listener::Unix(path.into()))
            }
            _ => Err(InvalidLocalService::Path),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_needs_a_namespace_a_name_and_an_absolute_path() {
        let parsed: LocalService = "shop/firmware=/run/a=b".parse().unwrap();
        assert_eq!((parsed.namespace.as_str(), parsed.name.as_str()), ("shop", "firmware"));
        assert_eq!(parsed.listener, Listener::Unix("/run/a=b".into()));
        for (text, error) in [
            ("firmware=/run/a", InvalidLocalService::Name),
            ("shop/Firmware=/run/a", InvalidLocalService::Name),
            ("shop/firmware=a", InvalidLocalService::Path),
            ("shop/firmware", InvalidLocalService::Path),
        ] {
            assert_eq!(text.parse::<LocalService>(), Err(error), "{text}");
        }
    }
}
