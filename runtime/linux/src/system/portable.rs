//! No container runtime is looked for.

use std::io;
use std::path::Path;

pub(super) fn usual_runtimes() -> &'static [(&'static str, &'static str)] {
    &[]
}

pub(super) fn enter_network(_namespace: &Path) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "network namespaces need Linux"))
}
