//! Small files that survive damage, such as a client ID. Each has a copy `NAME.copy`, which ends with a checksum.
//!
//! The copy counts while it is intact, so these files are not for editing. The file itself has only the content, for
//! readers that know no copy. A crash leaves the old or the new content.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

/// The content, or `None` if it was never written. Damage of one of the two files is logged, and the next [`write()`]
/// repairs it.
///
/// # Errors
/// When there is no intact copy, and the file cannot be read.
pub fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let copy_path = copy_of(path);
    let copy = read_if_present(&copy_path);
    let has_copy = !matches!(copy, Ok(None));
    let plain = read_if_present(path);
    if let Some(content) = copy.ok().flatten().and_then(verify) {
        if plain.ok().flatten().as_ref() != Some(&content) {
            log::warn!("{} is damaged or out of date, so its copy is used", path.display());
        }
        return Ok(Some(content));
    }
    if has_copy {
        log::warn!("{} is damaged, so {} is used", copy_path.display(), path.display());
    }
    plain
}

/// Replaces each of the two files that lacks this content.
///
/// # Errors
/// The disk's errors.
pub fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    replace(&copy_of(path), content, &checksum(content))?;
    replace(path, content, &[])
}

fn copy_of(path: &Path) -> PathBuf {
    path.with_added_extension("copy")
}

fn read_if_present(path: &Path) -> io::Result<Option<Vec<u8>>> {
    // A read error may pass.
    match fs::read(path).or_else(|_| fs::read(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// It is inverted, because four zeros would otherwise pass for a copy without content.
fn checksum(content: &[u8]) -> [u8; 4] {
    (!crc32fast::hash(content)).to_le_bytes()
}

fn verify(mut copy: Vec<u8>) -> Option<Vec<u8>> {
    let (content, stored) = copy.split_last_chunk()?;
    if checksum(content) != *stored {
        return None;
    }
    copy.truncate(content.len());
    Some(copy)
}

fn replace(path: &Path, content: &[u8], trailer: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|bytes| bytes.strip_suffix(trailer) == Some(content)) {
        return Ok(());
    }
    let new = path.with_extension("new");
    let write = || {
        let mut file = File::create(&new)?;
        file.write_all(content)?;
        file.write_all(trailer)?;
        file.sync_data()?;
        fs::rename(&new, path)
    };
    // On a full volume, a part of the file would take an outbox's last room.
    write().inspect_err(|_| _ = fs::remove_file(&new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_of_either_file_costs_nothing_and_is_repaired() {
        let damages: [fn(&Path, Vec<u8>); 4] = [
            |path, mut bytes| {
                bytes[3] ^= 1;
                fs::write(path, bytes).unwrap();
            },
            |path, bytes| fs::write(path, vec![0; bytes.len()]).unwrap(),
            |path, bytes| fs::write(path, &bytes[..5]).unwrap(),
            |path, _| fs::remove_file(path).unwrap(),
        ];
        for name in ["id", "id.copy"] {
            for damage in damages {
                let directory = tempfile::tempdir().unwrap();
                let path = directory.path().join("id");
                assert_eq!(read(&path).unwrap(), None);
                write(&path, b"modbus-1234").unwrap();
                let damaged = directory.path().join(name);
                let before = fs::read(&damaged).unwrap();
                damage(&damaged, before.clone());
                assert_eq!(read(&path).unwrap().unwrap(), b"modbus-1234");
                write(&path, b"modbus-1234").unwrap();
                assert_eq!(fs::read(&damaged).unwrap(), before);
            }
        }
    }
}
