//! What differs by system: the ways around the page cache.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::fs::File;
use std::io;

sampan_util::by_system! {
    /// Makes the next reads of a synced file come from the device.
    pub(crate) fn drop_page_cache(file: &File) -> io::Result<()>;
    /// Makes writes to a file bypass the page cache, if that is possible; returns what they must be aligned to.
    pub(crate) fn write_directly(file: &File) -> Option<usize>;
}
