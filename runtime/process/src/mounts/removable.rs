//! Tells whether the disk of a directory for backups is there. Without it, a backup would land on the disk that it is to protect.
//!
//! A mount is expected if `/etc/fstab` names it, if the directory was on it before, or if the directory is below `/media`.

use std::path::{Path, PathBuf};

use sampan_base::links::resolve_links;
use sampan_util::bounded;

use super::{TEMPORARY, table};

/// The directories below which systems mount sticks and cards.
const MEDIA: [&str; 2] = ["/media", "/run/media"];

/// A mount point without its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotMounted(pub PathBuf);

/// The mount that a directory is on, unless that is one of the system's own. `known` is an earlier result. Blocks.
///
/// # Errors
/// When an expected mount is missing.
pub fn find(directory: &Path, known: Option<&Path>) -> Result<Option<PathBuf>, NotMounted> {
    // This triggers an automounter.
    drop(std::fs::read_dir(directory));
    let resolve = |path: &Path| resolve_links(Path::new("/"), path).pop().unwrap_or_default();
    let directory = resolve(&std::path::absolute(directory).unwrap_or_default());
    let entries = table::fstab_entries(&bounded::read_small_string("/etc/fstab").unwrap_or_default());
    let expected: Vec<_> =
        entries.iter().map(|entry| resolve(&entry.point)).chain(known.map(Path::to_owned)).collect();
    decide(&directory, &expected, &super::mounted())
}

fn decide(
    directory: &Path,
    expected: &[PathBuf],
    mounted: &[PathBuf],
) -> Result<Option<PathBuf>, NotMounted> {
    // Without the kernel's table nothing is known.
    let Some(point) = mounted.iter().filter(|point| directory.starts_with(point)).max() else {
        return Ok(None);
    };
    let is_missing = |one: &&PathBuf| directory.starts_with(one) && one.starts_with(point) && *one != point;
    if let Some(missing) = expected.iter().find(is_missing) {
        return Err(NotMounted(missing.clone()));
    }
    if MEDIA.iter().any(|media| directory.starts_with(media) && !point.starts_with(media)) {
        return Err(NotMounted(directory.to_owned()));
    }
    Ok(Some(point.clone()).filter(|point| !TEMPORARY.iter().any(|name| point == Path::new(name))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_needs_the_mounts_that_are_expected_above_it() {
        let paths = |all: &str| all.split_whitespace().map(PathBuf::from).collect::<Vec<_>>();
        for (directory, expected, mounted, outcome) in [
            ("/srv/backups", "/data", "/", Ok(None)),
            ("/srv/usb/backups", "/srv/usb", "/ /srv/usb", Ok(Some("/srv/usb"))),
            ("/srv/usb/backups", "/srv/usb", "/ /srv", Err("/srv/usb")),
            ("/srv/usb/backups", "/srv", "/ /srv/usb", Ok(Some("/srv/usb"))),
            ("/media/stick/b", "", "/ /media/other", Err("/media/stick/b")),
            ("/run/media/pi/stick", "", "/ /run", Err("/run/media/pi/stick")),
            ("/media/stick/b", "", "/ /media/stick", Ok(Some("/media/stick"))),
            ("/media/stick/b", "/media/stick", "", Ok(None)),
        ] {
            let outcome =
                outcome.map(|point| point.map(PathBuf::from)).map_err(|point| NotMounted(point.into()));
            assert_eq!(
                decide(Path::new(directory), &paths(expected), &paths(mounted)),
                outcome,
                "{directory}"
            );
        }
    }
}
