//! No upgrade replaces the binary's file here.

pub(super) fn running_binary() -> std::path::PathBuf {
    std::env::current_exe().unwrap_or_default()
}
