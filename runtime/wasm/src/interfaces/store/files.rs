//! A store on disk: a directory with a file for each key. Blocking.
//!
//! A file's name is the key, percent-encoded where a name requires it. If that is empty or too long, the name is
//! `%%` and the key's SHA-256, and the file begins with a line that holds the encoded key.

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::Path;

use percent_encoding::{percent_decode_str, percent_encode_byte};
use rustix::fs::AtFlags;
use sha2::{Digest as _, Sha256};

use super::Entry;
use crate::container::Launch;
use crate::fs::{Handle, inside};
use crate::system;

const MAX_KEY_BYTES: usize = 4096;
/// Percent-encoding triples a key at most, and a newline follows it.
const MAX_HEADER_BYTES: usize = 3 * MAX_KEY_BYTES + 1;
pub(super) const MAX_VALUE_BYTES: usize = 16 << 20;
/// The bytes of the keys in one page of a list.
pub(super) const PAGE_BYTES: usize = 4 << 20;
/// The longest file name (`NAME_MAX`).
pub(crate) const MAX_NAME_BYTES: usize = 255;
const HASHED: &str = "%%";
/// The file that a writer fills and then renames. No key's name begins with a dot.
const UNFINISHED: &str = ".new";

pub(super) fn check_size(what: &str, bytes: usize, limit: usize) -> io::Result<()> {
    if bytes > limit {
        return Err(io::Error::other(format!("{what} is larger than {limit} bytes")));
    }
    Ok(())
}

/// Encodes a string as the name of a file that is not hidden.
pub(crate) fn encode(key: &str) -> String {
    encode_also(key, |_| false)
}

fn encode_also(key: &str, is_encoded: fn(char) -> bool) -> String {
    let mut encoded = String::new();
    for (index, character) in key.char_indices() {
        if is_encoded(character) || matches!((index, character), (_, '/' | '%' | '\0'..='\x1f') | (0, '.')) {
            encoded.extend(character.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
        } else {
            encoded.push(character);
        }
    }
    encoded
}

/// A key or an object's name as the name of its file in a directory.
pub(crate) fn encode_in(directory: &Handle, key: &str) -> io::Result<String> {
    if system::FOLDS_FILE_NAMES { encode_unfolded(directory, key) } else { Ok(encode(key)) }
}

/// A name that no other key has, even if the file system ignores case and Unicode normalisation. A file that a user has
/// put into the directory keeps its name.
fn encode_unfolded(directory: &Handle, key: &str) -> io::Result<String> {
    let plain = encode(key);
    let unfolded = encode_also(key, |character| character.is_ascii_uppercase() || !character.is_ascii());
    // Only the directory's list tells the spelling of a name.
    let exists = plain != unfolded
        && rustix::fs::statat(&directory.file, &plain, AtFlags::SYMLINK_NOFOLLOW).is_ok()
        && inside::names(directory)?.flatten().any(|name| name == plain);
    Ok(if exists { plain } else { unfolded })
}

/// The name of a store's directory.
pub(super) fn directory_name(store: &str) -> io::Result<String> {
    shorten_name(store, encode(store))
}

/// The name of a key's file.
pub(super) fn file_name(directory: &Handle, key: &str) -> io::Result<String> {
    shorten_name(key, encode_in(directory, key)?)
}

fn shorten_name(key: &str, encoded: String) -> io::Result<String> {
    check_size("the key", key.len(), MAX_KEY_BYTES)?;
    if (1..=MAX_NAME_BYTES).contains(&encoded.len()) {
        return Ok(encoded);
    }
    Ok(format!("{HASHED}{}", sampan_util::hex::encode(&Sha256::digest(key))))
}

fn header(name: &str, key: &str) -> String {
    if name.starts_with(HASHED) { encode(key) + "\n" } else { String::new() }
}

pub(super) fn get(directory: &Handle, key: &str) -> io::Result<Option<Vec<u8>>> {
    let name = file_name(directory, key)?;
    let header = header(&name, key).len();
    Ok(inside::read(directory, &name, header + MAX_VALUE_BYTES)?.map(|bytes| without_header(bytes, header)))
}

/// The same for a reader that has not locked the store at `path`. It does not block.
pub(super) async fn load(launch: &Launch, path: &Path, key: &str) -> io::Result<Option<Vec<u8>>> {
    let name = shorten_name(key, encode(key))?;
    let header = header(&name, key).len();
    let bytes = launch.load(path.join(name), header + MAX_VALUE_BYTES).await?;
    Ok(bytes.map(|bytes| without_header(bytes, header)))
}

fn without_header(mut bytes: Vec<u8>, header: usize) -> Vec<u8> {
    bytes.drain(..header.min(bytes.len()));
    bytes
}

/// Replaces or deletes each key atomically and durably. The caller has locked the directory.
pub(super) fn write(directory: &Handle, entries: &[Entry]) -> io::Result<()> {
    for (key, value) in entries {
        let name = file_name(directory, key)?;
        let Some(value) = value else {
            remove(directory, &name)?;
            continue;
        };
        check_size("the value", value.len(), MAX_VALUE_BYTES)?;
        remove(directory, UNFINISHED)?;
        let file = directory.create_file(UNFINISHED)?;
        if let Err(error) = file.append(header(&name, key).as_bytes()).and_then(|()| file.append(value)) {
            // A value that does not fit must not keep the rest of the volume.
            remove(directory, UNFINISHED)?;
            return Err(error);
        }
        // The data is synced before the rename, so that a crash leaves the old value or the new one.
        file.sync_data()?;
        directory.rename(UNFINISHED.as_ref(), directory, name.as_ref())?;
    }
    directory.sync_all()
}

/// Removes a file if it exists.
pub(crate) fn remove(directory: &Handle, name: &str) -> io::Result<()> {
    match directory.remove_file(name.as_ref()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// About `room` bytes of keys from the directory's entry number `cursor` on, and the next cursor.
pub(super) fn keys(
    directory: &Handle,
    cursor: u64,
    mut room: usize,
) -> io::Result<(Vec<String>, Option<u64>)> {
    let mut keys = Vec::new();
    let mut next = None;
    for (index, name) in (0..).zip(inside::names(directory)?).filter(|(index, _)| *index >= cursor) {
        if room == 0 {
            next = Some(index);
            break;
        }
        let mut encoded = name?;
        if encoded.starts_with(HASHED) {
            let Some(file) = inside::file(directory, &encoded)? else { continue };
            encoded.clear();
            BufReader::new((&*file).take(MAX_HEADER_BYTES as u64)).read_line(&mut encoded)?;
            encoded.pop();
        } else if encoded.starts_with('.') {
            continue;
        }
        room = room.saturating_sub(encoded.len());
        keys.push(percent_decode_str(&encoded).decode_utf8_lossy().into_owned());
    }
    keys.sort();
    Ok((keys, next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_stay_apart_on_a_file_system_that_ignores_case() {
        let root = tempfile::tempdir().unwrap();
        let directory = std::sync::Arc::<crate::fs::Volumes>::default().mount_for_test(root.path());
        std::fs::write(root.path().join("Photo.JPG"), "").unwrap();
        for (key, expected) in [
            ("key-1", "key-1"),
            ("Key/1", "%4Bey%2F1"),
            ("%4bey/1", "%254bey%2F1"),
            ("\u{e9}", "%C3%A9"),
            ("e\u{301}", "e%CC%81"),
            ("Photo.JPG", "Photo.JPG"),
            ("Photo.jpg", "%50hoto.jpg"),
        ] {
            assert_eq!(encode_unfolded(&directory, key).unwrap(), expected);
            assert_eq!(percent_decode_str(expected).decode_utf8().unwrap(), key);
        }
    }

    #[test]
    fn any_text_is_a_key_and_pages_list_each_key_once() {
        let folder = tempfile::tempdir().unwrap();
        let directory = std::sync::Arc::<crate::fs::Volumes>::default().mount_for_test(folder.path());
        let long = ["x".repeat(255), "x".repeat(256), "/".repeat(MAX_KEY_BYTES)];
        let short = ["", ".", "..", ".new", "../a", "%%", "%2F", "/", "a\n\0b", "größe"].map(str::to_owned);
        let mut all = [short.as_slice(), &long].concat();
        all.sort();
        let entries: Vec<_> = all.iter().map(|key| (key.clone(), Some(format!("\n{key}").into()))).collect();
        // A writer was interrupted.
        std::fs::write(folder.path().join(UNFINISHED), "half").unwrap();
        assert_eq!(keys(&directory, 0, PAGE_BYTES).unwrap(), (vec![], None));
        write(&directory, &entries).unwrap();
        for (key, value) in &entries {
            assert_eq!(&get(&directory, key).unwrap(), value);
        }
        let mut listed = Vec::new();
        let mut cursor = Some(0);
        while let Some(at) = cursor {
            let (page, next) = keys(&directory, at, 5).unwrap();
            assert!(page.len() < all.len());
            listed.extend(page);
            cursor = next;
        }
        listed.sort();
        assert_eq!(listed, all);
        assert!(get(&directory, &"x".repeat(MAX_KEY_BYTES + 1)).is_err());
        assert!(write(&directory, &[("a".into(), Some(vec![0; MAX_VALUE_BYTES + 1]))]).is_err());
        write(&directory, &all.into_iter().map(|key| (key, None)).collect::<Vec<_>>()).unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
