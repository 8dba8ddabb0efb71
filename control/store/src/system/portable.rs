//! All reads and writes go through the page cache. Syncs are as durable as on Linux: on macOS, the standard library
//! makes them with `F_FULLFSYNC`.

use std::fs::File;
use std::io;

pub(super) fn drop_page_cache(_file: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn write_directly(_file: &File) -> Option<usize> {
    None
}
