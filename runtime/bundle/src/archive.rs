//! A bundle as one file: a tar archive. Its first entry lists all other entries with their sizes and hashes, and its
//! second one is the signature of the first. No other entry is used before both are verified.
//!
//! ```text
//! bundle.json       name, version, images, files
//! signature         Ed25519 over bundle.json
//! compiled/…        code for named processors
//! images/…          a library of WebAssembly images
//! linux/…           the blobs of Linux images
//! manifests.json    the objects, as one list
//! sbom/…            the bills of materials of images
//! volumes/…         the files of image volumes, as an archive for each
//! ```
//!
//! The files follow in the order of the list, so the list alone tells where each one is. A file for which the list has a
//! compressed form is in that form, except in a backup of a store; its size tells which.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use sampan_images::{Digest, TarEntries, TarReader};
use sampan_util::bounded;
use tar::{Builder, Header};

use crate::contents::{LIST, LONGEST_LIST, SIGNATURE, Signed};
use crate::{BundleError, Contents, Entry, FormatError, MANIFESTS, PrivateKey, PublicKey, compression};

/// The size of a header, and the unit to which contents are padded.
pub(crate) const BLOCK: u64 = 512;
/// A longer path takes an entry of its own.
const LONGEST_PATH: u64 = 100;
/// A signature has 64 bytes; this leaves room for other algorithms.
const LONGEST_SIGNATURE: u64 = 64 << 10;

/// A bundle is compressed only if that saves so many bytes. Versions before 0.8 can install a smaller one.
const MIN_SAVING: u64 = 1 << 20;

/// Writes all files of a directory as a bundle, and returns `contents` with these files.
pub fn write(
    directory: &Path,
    mut contents: Contents,
    key: &PrivateKey,
    to: &mut dyn Write,
) -> Result<Contents, BundleError> {
    contents.files.clear();
    let scratch = tempfile::tempdir()?;
    let compressed_file = |entry: &Entry| scratch.path().join(entry.digest.hex());
    let mut saving = 0;
    for path in files_of(directory, directory)? {
        let file = directory.join(&path);
        let (digest, size) = Digest::of_reader(&mut File::open(&file)?)?;
        let mut entry = Entry { size, digest, compressed: None };
        if path != MANIFESTS {
            let compressed = compression::compress(&file, &compressed_file(&entry))?;
            entry.compressed = Some(compressed).filter(|compressed| compressed.size < size - size / 10);
        }
        saving += size - entry.transferred().size;
        contents.files.insert(path, entry);
    }
    if saving < MIN_SAVING {
        contents.files.values_mut().for_each(|entry| entry.compressed = None);
    }

    let signed = Signed::sign(contents, key)?;
    let source = |path: &str, entry: &Entry| match entry.compressed {
        Some(compressed) => (compressed_file(entry), compressed.size),
        None => (directory.join(path), entry.size),
    };
    pack(&signed, &signed.contents, &source, to)?;
    Ok(signed.contents)
}

/// Writes an archive with a signed table, and with the files of `contents`. `source` tells the place and the size of each.
pub(crate) fn pack(
    signed: &Signed,
    contents: &Contents,
    source: &dyn Fn(&str, &Entry) -> (PathBuf, u64),
    to: &mut dyn Write,
) -> Result<(), BundleError> {
    let Signed { list, signature, .. } = signed;
    let mut archive = Builder::new(to);
    append(&mut archive, LIST, list.len() as u64, &mut list.as_slice())?;
    append(&mut archive, SIGNATURE, signature.len() as u64, &mut signature.as_slice())?;
    for (path, entry) in &contents.files {
        let (file, size) = source(path, entry);
        append(&mut archive, path, size, &mut File::open(file)?)?;
    }
    Ok(archive.into_inner()?.flush()?)
}

fn append(
    archive: &mut Builder<&mut dyn Write>,
    path: &str,
    size: u64,
    from: &mut dyn Read,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    archive.append_data(&mut header, path, from.take(size))
}

/// The files below a directory, with their paths relative to `root`.
fn files_of(directory: &Path, root: &Path) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files_of(&path, root)?);
        } else if let Some(name) = path.strip_prefix(root).ok().and_then(Path::to_str) {
            found.push(name.to_owned());
        }
    }
    Ok(found)
}

/// Verifies a whole bundle, which one of the keys must have signed, and stores nothing.
pub fn read(from: &mut dyn Read, keys: &[PublicKey]) -> Result<Contents, BundleError> {
    let mut archive = TarReader::new(from);
    let mut entries = archive.entries()?;
    let (list, signature) = head(&mut entries)?;
    let contents = Signed::verify(list, signature, keys)?.contents;
    require_all(&contents, &files(entries, &contents, &mut |_, _| None)?)?;
    Ok(contents)
}

/// Reads the table of contents and its signature.
pub(crate) fn head(entries: &mut TarEntries<'_, &mut dyn Read>) -> Result<(Vec<u8>, Vec<u8>), BundleError> {
    let mut document = |name: &str, limit: u64| -> Result<Vec<u8>, BundleError> {
        let missing = || BundleError::Format(FormatError::Missing(name.to_owned()));
        let entry = entries.next().ok_or_else(missing)?.map_err(|_| missing())?;
        if entry.path_bytes().as_ref() != name.as_bytes() || entry.size() > limit {
            return Err(missing());
        }
        Ok(bounded::read_to_end(entry, limit)?)
    };
    Ok((document(LIST, LONGEST_LIST)?, document(SIGNATURE, LONGEST_SIGNATURE)?))
}

/// The size of the table of contents and its signature, from the first block of a bundle.
pub(crate) fn head_size(first: &[u8]) -> Result<u64, BundleError> {
    let header = first.get(..BLOCK as usize).map(Header::from_byte_slice);
    let header = header.filter(|header| header.path_bytes().as_ref() == LIST.as_bytes());
    let size = header.and_then(|header| header.size().ok()).filter(|size| *size <= LONGEST_LIST);
    size.map(after_head).ok_or_else(|| BundleError::Format(FormatError::Missing(LIST.to_owned())))
}

fn after_head(list_size: u64) -> u64 {
    padded(list_size) + 3 * BLOCK
}

fn padded(size: u64) -> u64 {
    size.div_ceil(BLOCK).saturating_mul(BLOCK)
}

/// The position of each file's content in the archive.
pub(crate) fn offsets(signed: &Signed) -> BTreeMap<String, u64> {
    let mut next = after_head(signed.list.len() as u64);
    let mut offsets = BTreeMap::new();
    for (path, entry) in &signed.contents.files {
        let length = path.len() as u64;
        let headers = if length > LONGEST_PATH { 2 * BLOCK + padded(length + 1) } else { BLOCK };
        let offset = next.saturating_add(headers);
        offsets.insert(path.clone(), offset);
        next = offset.saturating_add(padded(entry.transferred().size));
    }
    offsets
}

/// Checks the entries after the head, writes each to the file that `place` names, if any, and returns their positions.
/// Callers must not use these files before this returns without an error. It does not [require all](require_all).
pub(crate) fn files(
    entries: TarEntries<'_, &mut dyn Read>,
    contents: &Contents,
    place: &mut dyn FnMut(&str, &Entry) -> Option<PathBuf>,
) -> Result<BTreeMap<String, u64>, BundleError> {
    let mut offsets = BTreeMap::new();
    for entry in entries {
        let mut entry = entry.map_err(|error| match error.raw_os_error() {
            Some(_) => BundleError::from(error),
            None => BundleError::Changed(format!("the archive ({error})")),
        })?;
        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        // Each listed file must occur once, and no other file.
        let is_first = offsets.insert(path.clone(), entry.raw_file_position()).is_none();
        let Some(wanted) = contents.files.get(&path).filter(|_| is_first) else {
            return Err(BundleError::Changed(path));
        };
        let mut to: Box<dyn Write> = match place(&path, wanted) {
            Some(file) => Box::new(File::create(file)?),
            None => Box::new(io::sink()),
        };
        let is_intact = match wanted.compressed {
            Some(compressed) if compressed.size == entry.size() => {
                compression::decompress_checked(&mut entry, wanted, &mut to)?
            }
            _ => compression::copy_checked(&mut entry, wanted, &mut to)?,
        };
        if !is_intact {
            return Err(BundleError::Changed(path));
        }
    }
    Ok(offsets)
}

/// Fails unless an archive with files at these positions has had all files of `contents`.
pub(crate) fn require_all(contents: &Contents, offsets: &BTreeMap<String, u64>) -> Result<(), BundleError> {
    match contents.files.keys().find(|path| !offsets.contains_key(*path)) {
        None => Ok(()),
        Some(missing) => Err(BundleError::Changed(missing.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> (PrivateKey, Vec<PublicKey>) {
        let (private, public) = crate::generate().unwrap();
        (PrivateKey::parse(&private).unwrap(), PublicKey::parse_all(&public).unwrap())
    }

    fn bundle(key: &PrivateKey, paths: &[String]) -> Vec<u8> {
        let directory = tempfile::tempdir().unwrap();
        for path in paths {
            std::fs::write(directory.path().join(path), "module".repeat(500)).unwrap();
        }
        let mut bytes = Vec::new();
        write(directory.path(), Contents::new("shop", None), key, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn a_bundle_is_the_same_each_time_and_its_list_tells_where_its_files_are() {
        let (private, public) = keys();
        let paths = [1, 99, 100, 101, 200].map(|length| "a".repeat(length));
        let bytes = bundle(&private, &paths);
        assert_eq!(bytes, bundle(&private, &paths));
        let mut from = bytes.as_slice();
        let mut archive = TarReader::new(&mut from as &mut dyn Read);
        let mut entries = archive.entries().unwrap();
        let (list, signature) = head(&mut entries).unwrap();
        let signed = Signed::verify(list, signature, &public).unwrap();
        let found = files(entries, &signed.contents, &mut |_, _| None).unwrap();
        assert_eq!(found, offsets(&signed));
        assert_eq!(head_size(&bytes).unwrap() + BLOCK, found["a"]);
    }

    #[test]
    fn a_large_bundle_is_compressed_and_a_store_has_its_content() {
        let (private, public) = keys();
        let directory = tempfile::tempdir().unwrap();
        let module: String = (0..300_000).map(|number| format!("call {} ", number % 997)).collect();
        std::fs::write(directory.path().join("module"), &module).unwrap();
        std::fs::write(directory.path().join(MANIFESTS), "{}").unwrap();
        let mut bytes = Vec::new();
        write(directory.path(), Contents::new("shop", None), &private, &mut bytes).unwrap();
        assert!(bytes.len() < module.len() / 10, "{}", bytes.len());

        let [first, second] = ["first", "second"].map(|name| crate::Store::new(&directory.path().join(name)));
        let bundle =
            first.receive(&mut bytes.as_slice(), &public, &mut |_, _| Ok::<(), BundleError>(())).unwrap();
        let mut backup = Vec::new();
        bundle.export(&mut backup).unwrap();
        let restored = second.restore(&mut backup.as_slice(), &bundle.digest).unwrap();
        assert!(std::fs::read_to_string(restored.path("module")).unwrap() == module);

        let start = bytes.windows(4).position(|magic| magic == [0x28, 0xb5, 0x2f, 0xfd]).unwrap();
        for at in [start, start + 5, start + 100] {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(
                matches!(read(&mut changed.as_slice(), &public), Err(BundleError::Changed(_))),
                "byte {at}"
            );
        }
    }

    #[test]
    fn whatever_is_changed_is_seen() {
        let (private, public) = keys();
        let bytes = bundle(&private, &["a".to_owned(), "b".to_owned()]);
        let check = |mut bytes: &[u8], keys: &[PublicKey]| read(&mut bytes, keys);
        assert_eq!(check(&bytes, &[keys().1, public.clone()].concat()).unwrap().size(), 6000);
        assert!(matches!(check(&bytes, &keys().1), Err(BundleError::Signature)));
        assert!(matches!(check(b"no bundle", &public), Err(BundleError::Format(_))));
        // Changes one byte in each block of the contents.
        for at in (0..bytes.len()).step_by(512).flat_map(|block| [block, block + 40]) {
            let mut changed = bytes.clone();
            if changed[at] != 0 {
                changed[at] ^= 1;
                assert!(check(&changed, &public).is_err(), "byte {at}");
            }
        }
        assert!(matches!(check(&bytes[..bytes.len() - 2048], &public), Err(BundleError::Changed(_))));
    }
}
