//! The work that both the commands and the library do. It prints no results: each caller presents them in its own way.

pub(crate) mod bundle;
pub(crate) mod image;
pub(crate) mod linux_image;
pub(crate) mod snapshot;

/// Receives a remark for the user, such as a warning or the reason for a wait.
pub(crate) type Notice<'a> = &'a (dyn Fn(&str) + Sync);
