//! The machine's mounts: those that it has, and those that it expects. Pure.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

/// An entry of `/etc/fstab`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FstabEntry {
    pub(super) point: PathBuf,
    /// Whether it is mounted only by hand (`noauto`).
    pub(super) is_manual: bool,
    /// The unit of systemd that stands in for the line, if there is none.
    pub(super) unit: Option<PathBuf>,
}

/// The entries of an fstab, except for the root and swap.
pub(super) fn fstab_entries(fstab: &str) -> Vec<FstabEntry> {
    let entry = |line: &str| {
        let mut fields = line.split_whitespace();
        fields.next().filter(|device| !device.starts_with('#'))?;
        let point =
            Some(unescape(fields.next()?)).filter(|point| point.is_absolute() && point.parent().is_some())?;
        let options: Vec<&str> = fields.nth(1).unwrap_or_default().split(',').collect();
        Some(FstabEntry {
            unit: None,
            point,
            is_manual: options.contains(&"noauto") && !options.contains(&"x-systemd.automount"),
        })
    };
    fstab.lines().filter_map(entry).collect()
}

/// The mount points in `/proc/self/mountinfo`. An automounter's placeholder is not a mounted disk.
pub(super) fn mounted(mountinfo: &str) -> Vec<PathBuf> {
    let real = mountinfo.lines().filter(|line| !line.contains(" - autofs "));
    real.filter_map(|line| line.split(' ').nth(4)).map(unescape).collect()
}

/// Both files write spaces and the like as a backslash and three octal digits.
fn unescape(field: &str) -> PathBuf {
    let mut parts = field.split('\\');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        match part
            .split_at_checked(3)
            .and_then(|(code, rest)| Some((u8::from_str_radix(code, 8).ok()?, rest)))
        {
            Some((byte, rest)) => bytes.extend(std::iter::once(byte).chain(rest.bytes())),
            None => bytes.extend(std::iter::once(b'\\').chain(part.bytes())),
        }
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fstab_names_the_mounts_that_may_come() {
        let fstab = "# /dev/sdb /old ext4 defaults\nUUID=1 / ext4 defaults 0 1\n/swap none swap sw\n\n\
                     LABEL=a\t/srv/my\\040disk ext4 nofail 0 2\nb /auto ext4 noauto,x-systemd.automount\nc /hand vfat noauto";
        let entry = |point: &str, is_manual| FstabEntry { point: point.into(), is_manual, unit: None };
        assert_eq!(
            fstab_entries(fstab),
            [entry("/srv/my disk", false), entry("/auto", false), entry("/hand", true)]
        );
    }

    #[test]
    fn an_automounter_is_not_a_mounted_disk() {
        let info = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:4 / /auto rw shared:1 - autofs systemd-1 rw\n";
        assert_eq!(mounted(info), [PathBuf::from("/")]);
    }
}
