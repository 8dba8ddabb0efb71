//! The node's name: by default the host name at the first start, converted to a DNS subdomain.

use std::path::Path;

use sampan_join::UniqueName;
use sampan_util::{bounded, kept};

use sampan_base::error::{CommandError, WithContext};

/// The file in `tls/` with the name of the node of `sampan dev`. Other machines have theirs in their certificates.
const FILE: &str = "node-name";
/// The IDs of the installation and of the hardware.
const ID_FILES: [&str; 3] =
    ["etc/machine-id", "sys/class/dmi/id/product_uuid", "proc/device-tree/serial-number"];

/// The given name if it is valid, else the name that the data directory's node has, else the machine's host name.
pub(crate) fn choose(given: Option<&str>, data_dir: &Path) -> Result<String, CommandError> {
    if let Some(name) = given {
        let mistakes = sampan_api::names::is_dns1123_subdomain(name);
        return match mistakes.first() {
            None => Ok(name.to_owned()),
            Some(mistake) => Err(CommandError::new(format!("--node-name {name:?}: {mistake}"))),
        };
    }
    Ok(known(data_dir).unwrap_or_else(host))
}

/// The name that a data directory's node has had.
pub fn known(data_dir: &Path) -> Option<String> {
    let tls = data_dir.join("tls");
    sampan_join::joined_name(&tls).or_else(|| stored(&tls))
}

/// What an agent needs to append an ID to the given name, or to its host name.
pub fn unique(given: Option<&str>, always: bool) -> UniqueName {
    let machine_id = machine_id(Path::new("/"));
    UniqueName { base: given.map_or_else(host, str::to_owned), machine_id, always }
}

/// The contents of the files that identify the machine with this root directory.
fn machine_id(root: &Path) -> Vec<u8> {
    let ids = ID_FILES.iter().filter_map(|file| bounded::read_small(root.join(file)).ok());
    // systemd writes this word into images that have not been booted.
    ids.map(|id| id.trim_ascii().to_vec()).filter(|id| id != b"uninitialized").flatten().collect()
}

/// The host name in the form of a node's name.
pub fn host() -> String {
    from_host(&rustix::system::uname().nodename().to_string_lossy())
}

/// The machine's name in multicast DNS.
pub fn multicast() -> String {
    format!("{}.local", host().split('.').next().unwrap_or_default())
}

/// Stores the name of a node that joins no cluster, for its next start.
pub fn store(tls: &Path, name: &str) -> Result<(), CommandError> {
    let path = tls.join(FILE);
    let text = format!("{name}\n");
    // The file itself stays as earlier versions read it.
    let checked = String::from_utf8_lossy(&kept::with_checksum(text.as_bytes())).into_owned();
    for (path, text) in [(kept::copy_of(&path), checked), (path, text)] {
        sampan_base::text_file::replace(&path, &text, 0o600)
            .with_context(|| format!("{} cannot be written", path.display()))?;
    }
    Ok(())
}

/// The stored name. Without its line feed, the file was truncated.
fn stored(tls: &Path) -> Option<String> {
    let path = tls.join(FILE);
    let copy = kept::read(&kept::copy_of(&path)).ok().flatten();
    let copy = copy.filter(|copy| kept::has_checksum(copy) && kept::verified(copy).is_ok());
    let content = copy.or_else(|| kept::read(&path).ok().flatten())?;
    let (name, _) = std::str::from_utf8(&content).ok()?.split_once('\n')?;
    sampan_api::names::is_dns1123_subdomain(name).is_empty().then(|| name.to_owned())
}

/// Converts to lower case, and characters that a DNS subdomain cannot have to dashes. The name is also the value of
/// a label, and so has at most 63 characters.
fn from_host(host: &str) -> String {
    let lower: String = host
        .trim()
        .to_lowercase()
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() || c == '-' || c == '.' { c } else { '-' })
        .take(63)
        .collect();
    let name: Vec<&str> =
        lower.split('.').map(|label| label.trim_matches('-')).filter(|label| !label.is_empty()).collect();
    if name.is_empty() { "localhost".to_owned() } else { name.join(".") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_host_name_becomes_a_node_name() {
        for (host, name) in [
            ("Edge-1", "edge-1"),
            ("my_host.local", "my-host.local"),
            ("Annas-MacBook.local", "annas-macbook.local"),
            ("-odd-.", "odd"),
            ("", "localhost"),
            ("häus", "h-us"),
        ] {
            assert_eq!(from_host(host), name, "{host}");
        }
        assert_eq!(from_host(&format!("{}.local", "a".repeat(62))), "a".repeat(62));
    }

    #[test]
    fn an_image_that_was_not_booted_has_no_machine_id() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("etc")).unwrap();
        for (text, id) in [("", ""), ("uninitialized\n", ""), ("0123\n", "0123")] {
            std::fs::write(root.path().join("etc/machine-id"), text).unwrap();
            assert_eq!(machine_id(root.path()), id.as_bytes());
        }
    }

    #[test]
    fn a_bad_name_is_refused() {
        assert!(choose(Some("Not_Good"), Path::new("/")).is_err());
        assert_eq!(choose(Some("good-1"), Path::new("/")).unwrap(), "good-1");
    }

    #[test]
    fn a_stored_name_comes_before_the_host_name_unless_it_is_truncated() {
        let data_dir = tempfile::tempdir().unwrap();
        let (tls, chosen) = (data_dir.path().join("tls"), |given| choose(given, data_dir.path()).unwrap());
        let host = chosen(None);
        std::fs::create_dir(&tls).unwrap();
        store(&tls, "former-host").unwrap();
        assert_eq!((chosen(None), chosen(Some("given"))), ("former-host".to_owned(), "given".to_owned()));
        std::fs::write(tls.join(FILE), "former").unwrap();
        assert_eq!(chosen(None), "former-host");
        std::fs::remove_file(kept::copy_of(&tls.join(FILE))).unwrap();
        assert_eq!(chosen(None), host);
    }
}
