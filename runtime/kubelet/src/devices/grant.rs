//! Devices that the node's configuration grants to pods, without a device plugin. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

use crate::pod::resources::is_extended;

/// A device file that counts as one unit of a resource; written as `RESOURCE=PATH`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    resource: String,
    path: PathBuf,
}

/// Why a text is not a [`Grant`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// It has no `=`.
    #[error("expected RESOURCE=PATH, such as sampan.dev/serial=/dev/ttyUSB0")]
    Form,
    /// The name is not that of an extended resource.
    #[error("the resource must be named DOMAIN/NAME outside kubernetes.io, such as sampan.dev/serial")]
    Resource,
    /// The path is not absolute.
    #[error("the device's path must be absolute")]
    Path,
}

impl FromStr for Grant {
    type Err = GrantError;

    fn from_str(text: &str) -> Result<Self, GrantError> {
        match text.split_once('=').ok_or(GrantError::Form)? {
            (resource, _) if !is_extended(resource) => Err(GrantError::Resource),
            (_, path) if !path.starts_with('/') => Err(GrantError::Path),
            (resource, path) => Ok(Self { resource: resource.to_owned(), path: path.into() }),
        }
    }
}

/// The paths of devices by resource and device ID.
pub(super) type Granted = BTreeMap<String, BTreeMap<String, PathBuf>>;

/// Gives each grant an ID that does not depend on the order of the grants. A path that is granted several times
/// counts that often, so that containers can share a bus; IDs sort so that unshared devices are assigned first.
pub(super) fn by_resource(grants: &[Grant]) -> Granted {
    let mut granted = Granted::new();
    for Grant { resource, path } in grants {
        let devices = granted.entry(resource.clone()).or_default();
        let earlier = devices.values().filter(|known| *known == path).count();
        devices.insert(format!("{earlier}:{}", path.display()), path.clone());
    }
    granted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_grants_are_refused() {
        for (text, error) in [
            ("/dev/ttyS0", GrantError::Form),
            ("serial=/dev/ttyS0", GrantError::Resource),
            ("kubernetes.io/serial=/dev/ttyS0", GrantError::Resource),
            ("a.b/c d=/dev/ttyS0", GrantError::Resource),
            ("a.b/c=ttyS0", GrantError::Path),
        ] {
            assert_eq!(text.parse::<Grant>(), Err(error), "{text}");
        }
    }

    #[test]
    fn a_path_counts_as_often_as_it_is_granted() {
        let grants = ["a.b/c=/y", "a.b/c=/x", "a.b/c=/x"].map(|text| text.parse().unwrap());
        assert_eq!(by_resource(&grants)["a.b/c"].keys().collect::<Vec<_>>(), ["0:/x", "0:/y", "1:/x"]);
    }
}
