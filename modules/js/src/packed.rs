//! Reads the archives that `build.rs` makes, which describes their format.

/// The content of the entry with this name, in any case of letters.
pub fn find(archive: &[u8], name: &str) -> Option<Vec<u8>> {
    for block in items(archive) {
        let block = miniz_oxide::inflate::decompress_to_vec(block).ok()?;
        let mut items = items(&block);
        while let Some((names, content)) = items.next().zip(items.next()) {
            if names.split(|byte| *byte == b' ').any(|other| other.eq_ignore_ascii_case(name.as_bytes())) {
                return Some(content.to_vec());
            }
        }
    }
    None
}

/// The items of a list in which each has its length before it, in four bytes.
pub fn items(mut list: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = list.split_first_chunk()?;
        let (item, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        list = rest;
        Some(item)
    })
}
