//! The Linux side.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

pub(super) fn reflink(original: &File, copy: &File) -> io::Result<()> {
    Ok(rustix::fs::ioctl_ficlone(copy, original)?)
}

pub(super) fn mount_points() -> Vec<PathBuf> {
    let table = sampan_util::bounded::read_small_string("/proc/self/mountinfo").unwrap_or_default();
    // Opening an automounter's placeholder would mount its disk.
    let mounts = table.lines().filter(|line| !line.contains(" - autofs "));
    let points = mounts.filter_map(|line| line.split(' ').nth(4));
    // The kernel escapes spaces in paths as octal numbers.
    points.map(|point| PathBuf::from(point.replace("\\040", " "))).collect()
}

pub(super) fn sync_file_system(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(directory)?)?)
}
