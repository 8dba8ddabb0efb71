//! The kernel keeps the binary, even after its file was replaced.

pub(super) fn running_binary() -> std::path::PathBuf {
    "/proc/self/exe".into()
}
