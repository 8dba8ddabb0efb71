//! The private keys of a cluster: its authorities, the key of service account
//! tokens, and the keys with which the database encrypts values. An encrypted snapshot contains them; restoring
//! writes them back.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use sampan_backup::KeyFiles;
use sampan_util::file;
use sampan_util::{bounded, kept};
use serde::{Deserialize, Serialize};

use sampan_base::data_dir::RESTORING_DIR;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::OnOtherKeys;

/// The files in `tls/`; older versions read those that sign without the other ones.
const IN_TLS: [&str; 6] = [
    "authorities.json",
    "server-ca.crt",
    "server-ca.key",
    "client-ca.crt",
    "client-ca.key",
    "service-account.key",
];
/// The database's keys.
const SEALING: &str = "seal.keys";

/// The file with the database's keys: it is in `tls/` if this server got them when it joined.
pub(crate) fn sealing_keys(data_dir: &Path) -> PathBuf {
    let joined = data_dir.join("tls").join(SEALING);
    if joined.exists() || kept::copy_of(&joined).exists() {
        joined
    } else {
        data_dir.join("db").join(SEALING)
    }
}

/// Reads all files for a snapshot; missing ones are left out.
pub fn read(data_dir: &Path) -> std::io::Result<KeyFiles> {
    read_by(kept::read_as_kept, data_dir)
}

/// Reads all files without their copies; missing ones, and those that the medium cannot return, are left out.
fn read_unchecked(data_dir: &Path) -> std::io::Result<KeyFiles> {
    read_by(kept::read, data_dir)
}

fn read_by(
    read: fn(&Path) -> std::io::Result<Option<Vec<u8>>>,
    data_dir: &Path,
) -> std::io::Result<KeyFiles> {
    let tls = data_dir.join("tls");
    let mut files = Vec::new();
    for (name, path) in IN_TLS
        .iter()
        .map(|name| (*name, tls.join(name)))
        .chain(std::iter::once((SEALING, sealing_keys(data_dir))))
    {
        if let Some(content) = read(&path)? {
            files.push((name.to_owned(), String::from_utf8_lossy(&content).into_owned()));
        }
    }
    Ok(KeyFiles::new(files))
}

/// The result of comparing a directory with the wanted files.
#[derive(Clone, Debug, PartialEq, Eq)]
enum KeyComparison {
    /// It has all of them.
    Same,
    /// Some are missing, but none differs.
    Incomplete,
    /// This file differs.
    Different(String),
}

fn compare(held: &KeyFiles, wanted: &KeyFiles) -> KeyComparison {
    let of = |name: &str| held.iter().find(|(held, _)| *held == name).map(|(_, text)| text);
    let mut lacks = false;
    for (name, text) in wanted.iter() {
        match of(name) {
            None => lacks = true,
            // Only later versions add a checksum, which is white space.
            Some(held)
                if held.trim_end() == text.trim_end() || (name == SEALING && contains_all(held, text)) => {}
            Some(_) => return KeyComparison::Different(name.to_owned()),
        }
    }
    if lacks { KeyComparison::Incomplete } else { KeyComparison::Same }
}

/// Whether a key file contains all keys of another one; it may also have newer ones.
fn contains_all(held: &str, wanted: &str) -> bool {
    let keys = |text| -> BTreeSet<&str> {
        let lines = str::lines(text).map(str::trim);
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
    };
    keys(wanted).is_subset(&keys(held))
}

/// What a restore does to the keys in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum KeyChange {
    /// Nothing, because it has the snapshot's keys.
    None,
    /// Nothing, although it has other keys.
    Keep,
    /// It gets the keys that it lacks.
    Add,
    /// Its keys and its database move aside.
    Replace,
}

fn unusable(data_dir: &Path) -> String {
    format!("the keys in {} cannot be used", data_dir.display())
}

/// Decides what becomes of the keys, and changes nothing.
pub(super) fn plan(
    data_dir: &Path,
    wanted: &KeyFiles,
    on_other: Option<OnOtherKeys>,
) -> Result<KeyChange, CommandError> {
    let known = |name: &str| IN_TLS.contains(&name) || name == SEALING;
    if let Some((name, _)) = wanted.iter().find(|(name, _)| !known(name)) {
        return Err(CommandError::new(format!(
            "the snapshot contains the key {name:?}, which this version does not know; use the newer sampan that saved it"
        )));
    }
    let held = read_unchecked(data_dir).with_context(|| unusable(data_dir))?;
    match (compare(&held, wanted), on_other) {
        (KeyComparison::Same, _) => Ok(KeyChange::None),
        (KeyComparison::Incomplete, _) => Ok(KeyChange::Add),
        (KeyComparison::Different(_), Some(OnOtherKeys::Keep)) => Ok(KeyChange::Keep),
        (KeyComparison::Different(_), Some(OnOtherKeys::Replace)) => Ok(KeyChange::Replace),
        (KeyComparison::Different(name), None) => Err(CommandError::new(format!(
            "{} holds keys of a cluster already, and {name} differs from the snapshot's: \
             --on-other-keys replace moves them and the database aside, --on-other-keys keep keeps them",
            data_dir.display()
        ))),
    }
}

/// Writes the key files of a snapshot before its state is restored; what they replace moves into `aside`. A second call completes an
/// interrupted one. Returns a message for the user, which is empty if nothing changes.
pub(super) fn restore(
    data_dir: &Path,
    wanted: &KeyFiles,
    change: KeyChange,
    aside: &Path,
) -> Result<String, CommandError> {
    let unusable = || unusable(data_dir);
    match change {
        KeyChange::None => Ok(String::new()),
        KeyChange::Keep => {
            Ok("the cluster's present keys were kept; those of the snapshot are ignored\n".to_owned())
        }
        KeyChange::Add => {
            write_missing(data_dir, wanted).with_context(unusable)?;
            Ok("the cluster's keys are in place\n".to_owned())
        }
        KeyChange::Replace => {
            move_aside(data_dir, aside).with_context(unusable)?;
            write_missing(data_dir, wanted).with_context(unusable)?;
            if is_same_cluster(&read_unchecked(aside).with_context(unusable)?, wanted) {
                keep_revocations(aside, data_dir).with_context(unusable)?;
            }
            Ok(format!(
                "the cluster's keys are those of the snapshot; the others, and their database, were moved to {}\n",
                aside.display()
            ))
        }
    }
}

/// Whether two sets of files are of one cluster: a rotation of its CAs leaves the other keys as they are.
fn is_same_cluster(held: &KeyFiles, wanted: &KeyFiles) -> bool {
    wanted.iter().any(|file| held.iter().any(|other| other == file))
}

/// Copies the revocations from the files that were moved aside.
fn keep_revocations(aside: &Path, data_dir: &Path) -> std::io::Result<()> {
    let name = Path::new("tls").join(sampan_pki::REVOCATIONS_FILE);
    match bounded::read_small(aside.join(&name)) {
        Ok(content) => file::replace_private(&data_dir.join(name), &content),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Moves all old files together: a database can only be read with its keys.
fn move_aside(data_dir: &Path, aside: &Path) -> std::io::Result<()> {
    for name in ["tls", "db"] {
        let kept = aside.join(name);
        // An interrupted restore has moved it, and what is in its place now is the snapshot's.
        if kept.exists() {
            continue;
        }
        file::make_private_dir(aside)?;
        match std::fs::rename(data_dir.join(name), &kept) {
            Err(error) if error.kind() == ErrorKind::NotFound => file::make_private_dir(&kept)?,
            moved => moved?,
        }
    }
    file::sync_directory(aside)?;
    file::sync_directory(data_dir)
}

/// Writes the missing files. A new directory appears only when it is complete.
fn write_missing(data_dir: &Path, wanted: &KeyFiles) -> std::io::Result<()> {
    let (tls, staging, db) = (data_dir.join("tls"), data_dir.join(RESTORING_DIR), data_dir.join("db"));
    let sealing = sealing_keys(data_dir);
    if let Some((_, text)) = wanted.iter().find(|(name, _)| *name == SEALING)
        && kept::read(&sealing)?.is_none()
    {
        DirBuilder::new().recursive(true).mode(0o700).create(&db)?;
        file::replace_private(&sealing, text.as_bytes())?;
        kept::keep_with_copy(&sealing, text.as_bytes());
        File::open(&db)?.sync_all()?;
    }
    let fresh = !tls.exists();
    let into = if fresh { &staging } else { &tls };
    if fresh {
        match std::fs::remove_dir_all(&staging) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => DirBuilder::new().mode(0o700).create(&staging)?,
        }
    }
    for (name, text) in wanted.iter().filter(|(name, _)| *name != SEALING) {
        let path = into.join(name);
        if kept::read(&path)?.is_none() {
            file::replace_private(&path, text.as_bytes())?;
            kept::keep_with_copy(&path, text.as_bytes());
        }
    }
    File::open(into)?.sync_all()?;
    if fresh {
        std::fs::rename(&staging, &tls)?;
    }
    File::open(data_dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn files(texts: &[(&str, &str)]) -> KeyFiles {
        KeyFiles::new(texts.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())))
    }

    /// Restores keys twice, as after a power cut.
    fn restore(
        data_dir: &Path,
        wanted: &KeyFiles,
        on_other: Option<OnOtherKeys>,
    ) -> Result<String, CommandError> {
        let change = plan(data_dir, wanted, on_other)?;
        super::restore(data_dir, wanted, change, &data_dir.join("aside"))?;
        super::restore(data_dir, wanted, change, &data_dir.join("aside"))
    }

    #[test]
    fn newer_sealing_keys_are_the_same_and_other_files_are_not() {
        let wanted = files(&[("server-ca.key", "a"), (SEALING, "# c\n1 aa\n")]);
        assert_eq!(compare(&files(&[]), &wanted), KeyComparison::Incomplete);
        assert_eq!(compare(&wanted, &wanted), KeyComparison::Same);
        let newer = files(&[("server-ca.key", "a"), (SEALING, "1 aa\n2 bb\n"), ("client-ca.key", "x")]);
        assert_eq!(compare(&newer, &wanted), KeyComparison::Same);
        let other = files(&[("server-ca.key", "a"), (SEALING, "1 ab\n")]);
        assert_eq!(compare(&other, &wanted), KeyComparison::Different(SEALING.to_owned()));
        assert_eq!(
            compare(&files(&[("server-ca.key", "b")]), &wanted),
            KeyComparison::Different("server-ca.key".into())
        );
    }

    #[test]
    fn replaced_keys_leave_the_revocations_only_to_the_same_cluster() {
        for (token_key, is_kept) in [("same", true), ("other", false)] {
            let directory = tempfile::tempdir().unwrap();
            let revocations = directory.path().join("tls").join(sampan_pki::REVOCATIONS_FILE);
            restore(
                directory.path(),
                &files(&[("client-ca.key", "new"), ("service-account.key", "same")]),
                None,
            )
            .unwrap();
            std::fs::write(&revocations, "[]").unwrap();
            let older = files(&[("client-ca.key", "old"), ("service-account.key", token_key)]);
            restore(directory.path(), &older, Some(OnOtherKeys::Replace)).unwrap();
            assert_eq!(revocations.exists(), is_kept);
        }
    }

    #[test]
    fn files_are_private_and_others_are_only_replaced_if_asked() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path();
        let wanted = files(&[("server-ca.key", "a"), ("client-ca.key", "b"), (SEALING, "1 aa\n")]);
        assert!(restore(data_dir, &wanted, None).unwrap().contains("in place"));
        assert_eq!(read(data_dir).unwrap(), wanted);
        for path in ["tls/server-ca.key", "tls/client-ca.key", "db/seal.keys"] {
            let mode = std::fs::metadata(data_dir.join(path)).unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, 0o600, "{path}");
        }
        let mode = std::fs::metadata(data_dir.join("tls")).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o700);
        assert_eq!(restore(data_dir, &wanted, None).unwrap(), "");
        std::fs::remove_file(data_dir.join("tls/client-ca.key")).unwrap();
        restore(data_dir, &wanted, None).unwrap();
        assert_eq!(read(data_dir).unwrap(), wanted);

        let other = files(&[("server-ca.key", "other")]);
        let refusal = restore(data_dir, &other, None).unwrap_err().to_string();
        assert!(refusal.contains("server-ca.key") && refusal.contains("--on-other-keys"), "{refusal}");
        restore(data_dir, &other, Some(OnOtherKeys::Keep)).unwrap();
        assert_eq!(read(data_dir).unwrap(), wanted);
        let said = restore(data_dir, &other, Some(OnOtherKeys::Replace)).unwrap();
        assert!(said.contains("aside"), "{said}");
        assert_eq!(read(data_dir).unwrap(), other);
        assert_eq!(read(&data_dir.join("aside")).unwrap(), wanted);

        let strange = files(&[("machine.key", "x")]);
        assert!(restore(data_dir, &strange, None).unwrap_err().to_string().contains("newer sampan"));
    }
}
