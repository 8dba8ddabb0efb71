//! No container runtime is looked for.

use std::io;
use std::path::Path;

pub(super) fn usual_runtimes() -> &'static [(&'static str, &'static str)] {
    &[]
}

pub(super) fn enter_network(_namespace: &Path) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "network namespaces need Linux"))
}

pub(super) fn bind_without_links(_source: &Path, _place: &Path) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "bind mounts need Linux"))
}

pub(super) fn unmount(_place: &Path) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "bind mounts need Linux"))
}
