//! `fadvise` and `O_DIRECT`.

use std::fs::File;
use std::io;

use rustix::fs::{Advice, AtFlags, OFlags, StatxFlags};

/// Direct writes that need more than this are not worth it.
const PAGE: usize = 4096;

pub(super) fn drop_page_cache(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
}

pub(super) fn write_directly(file: &File) -> Option<usize> {
    let align = direct_alignment(file)?;
    let flags = rustix::fs::fcntl_getfl(file).ok()?;
    rustix::fs::fcntl_setfl(file, flags | OFlags::DIRECT).ok().map(|()| align)
}

/// What direct writes to a file must be aligned to, where it takes any.
fn direct_alignment(file: &File) -> Option<usize> {
    let stat = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
    let known = stat.stx_mask & StatxFlags::DIOALIGN.bits() != 0;
    let align = usize::try_from(stat.stx_dio_offset_align.max(stat.stx_dio_mem_align)).ok()?;
    (known && stat.stx_dio_offset_align > 0 && align.is_power_of_two() && align <= PAGE).then_some(align)
}
