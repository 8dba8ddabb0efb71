//! The file with the keys that values are sealed with, and the proof that it is the right one.
//!
//! One line a key: its number and 64 hex digits. The data directory keeps, under `sealed`, a
//! value sealed with each key that was ever used there, so that a lost or foreign key file is
//! noticed before anything is written with it. The file has a second copy, because nothing can make its keys again.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bytes::BytesMut;
use sampan_util::{file, hex, kept};

use super::dir::DataDir;
use super::error::{KeyFileFault, OpenError};
use crate::seal::{Keyring, Secret};

const COMMENT: &str =
    "# Keys that a sampan store seals values with. Whoever reads this file reads the secrets.\n";
const PROOF: &[u8] = b"sampan store key";

/// The keys for a data directory: made if neither file nor use of any is on record, `None` where
/// there are none and none are `wanted`.
pub(super) fn load_or_make(
    dir: &DataDir,
    path: &Path,
    wanted: Sealing,
) -> Result<Option<Keyring>, OpenError> {
    let problem = |fault| OpenError::Keys { path: path.to_owned(), fault };
    let proofs = read_proofs(dir)?;
    let ring_of = |content: &[u8]| parse(&String::from_utf8_lossy(content)).and_then(Keyring::from_secrets);
    let is_intact =
        |content: &[u8]| ring_of(content).is_some_and(|ring| check_proofs(&ring, &proofs).is_ok());
    let content = kept::read_with_copy(path, &is_intact).map_err(|source| OpenError::io(path, source))?;
    let mut found = None;
    if let Some(content) = content {
        let ring = ring_of(&content).ok_or_else(|| problem(KeyFileFault::Malformed))?;
        let copy = kept::read(&kept::copy_of(path)).ok().flatten();
        // Without proofs, nothing tells which of the two has the right digits.
        if proofs.is_empty() && copy.is_some_and(|copy| copy != content && is_intact(&copy)) {
            return Err(problem(KeyFileFault::DiffersFromCopy));
        }
        found = Some((ring, content));
        let mode = std::fs::metadata(path).map_or(0, |file| file.permissions().mode());
        if mode & 0o077 != 0 {
            return Err(problem(KeyFileFault::Permissions(mode & 0o777)));
        }
    }
    match (found, proofs.is_empty(), wanted) {
        (Some((ring, content)), _, _) => {
            check_proofs(&ring, &proofs).map_err(problem)?;
            kept::keep_with_copy(path, &content);
            if wanted == Sealing::Yes {
                prove(dir, &ring)?;
            }
            Ok(Some(ring))
        }
        (None, false, _) => Err(problem(KeyFileFault::Missing)),
        (None, true, Sealing::No) => Ok(None),
        (None, true, Sealing::Yes) => {
            let ring = Keyring::generate().map_err(|error| problem(KeyFileFault::Cipher(Box::new(error))))?;
            save(path, &ring).map_err(|source| OpenError::io(path, source))?;
            prove(dir, &ring)?;
            Ok(Some(ring))
        }
    }
}

/// Whether values are to be sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sealing {
    Yes,
    No,
}

/// Writes the key file.
pub(super) fn save(path: &Path, ring: &Keyring) -> io::Result<()> {
    let mut text = COMMENT.to_owned();
    for (id, secret) in ring.secrets() {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{id} {}", hex::encode(secret));
    }
    file::replace_private(path, text.as_bytes())?;
    kept::keep_with_copy(path, text.as_bytes());
    Ok(())
}

/// Records that the ring's keys are in use in this directory.
pub(super) fn prove(dir: &DataDir, ring: &Keyring) -> Result<(), OpenError> {
    let path = dir.sealed();
    let known = read_proofs(dir)?;
    let is_complete = ring.secrets().all(|(id, _)| known.contains_key(&id));
    if is_complete && kept::read(&path).is_ok_and(|file| kept::has_checksum(&file.unwrap_or_default())) {
        return Ok(());
    }
    let mut text = String::new();
    for (id, _) in ring.secrets() {
        let mut sealed = BytesMut::new();
        ring.seal_with(id, PROOF, PROOF, &mut sealed).map_err(|error| OpenError::Keys {
            path: path.clone(),
            fault: KeyFileFault::Cipher(Box::new(error)),
        })?;
        let _ = writeln!(text, "{id} {}", hex::encode(&sealed));
    }
    match file::replace_private(&path, &kept::with_checksum(text.as_bytes())) {
        Ok(()) => Ok(()),
        // The keys are the right ones, so a full or read-only disk need not stop the start.
        Err(_) if is_complete => Ok(()),
        Err(source) => Err(OpenError::io(&path, source)),
    }
}

fn check_proofs(ring: &Keyring, proofs: &BTreeMap<u32, Vec<u8>>) -> Result<(), KeyFileFault> {
    for (id, proof) in proofs {
        if !ring.holds(*id) {
            return Err(KeyFileFault::MissingKey(*id));
        }
        if ring.open(PROOF, proof).is_err() {
            return Err(KeyFileFault::DifferentKey(*id));
        }
    }
    Ok(())
}

/// The proofs on file. Damaged ones are left out; [`prove`] writes them again.
fn read_proofs(dir: &DataDir) -> Result<BTreeMap<u32, Vec<u8>>, OpenError> {
    let path = dir.sealed();
    let file = kept::read(&path).map_err(|source| OpenError::io(&path, source))?.unwrap_or_default();
    let content = kept::verified(&file).inspect_err(|error| kept::repaired(&path, error)).unwrap_or_default();
    let text = String::from_utf8_lossy(content);
    let proofs = text.lines().filter_map(lines).flatten();
    Ok(proofs.filter(|(_, proof)| proof.len() == Keyring::OVERHEAD + PROOF.len()).collect())
}

fn parse(text: &str) -> Option<BTreeMap<u32, Secret>> {
    let keys: BTreeMap<u32, Secret> = lines(text)?
        .into_iter()
        .map(|(id, bytes)| Some((id, bytes.try_into().ok()?)))
        .collect::<Option<_>>()?;
    (!keys.is_empty()).then_some(keys)
}

/// Lines of a number and hex digits; each number once.
fn lines(text: &str) -> Option<BTreeMap<u32, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (id, hex) = line.split_once(' ')?;
        if found.insert(id.parse().ok()?, hex::decode(hex.trim())?).is_some() {
            return None;
        }
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_reads_back_and_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys");
        let ring = Keyring::generate().unwrap().with_new_key().unwrap();
        save(&path, &ring).unwrap();
        let secrets = parse(&std::fs::read_to_string(&path).unwrap()).unwrap();
        let expected: BTreeMap<u32, Secret> = ring.secrets().map(|(id, secret)| (id, *secret)).collect();
        assert_eq!(secrets, expected);
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn what_is_not_a_key_file_is_refused() {
        let key = "ab".repeat(32);
        let table = [
            (String::new(), false),
            (format!("1 {key}\n"), true),
            (format!("# comment\n\n2 {key}\n1 {key}\n"), true),
            (format!("1 {key}\n1 {key}\n"), false),
            (format!("x {key}\n"), false),
            (format!("1 {}\n", "ab".repeat(31)), false),
            (format!("1 {}é\n", "ab".repeat(31)), false),
            ("1\n".to_owned(), false),
        ];
        for (text, good) in table {
            assert_eq!(parse(&text).is_some(), good, "{text:?}");
        }
    }
}
