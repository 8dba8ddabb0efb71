//! The files that people write into a data directory, as the factory has left them: a factory reset goes back to these.
//!
//! The first start records them. The copy is encrypted, because an owner may delete a manifest for the sake of its Secret.
//! A link or a mount is the maker's arrangement, and is left alone with all that is behind it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use sampan_archive::encrypted::{Key, Reader, Writer};
use sampan_archive::{Capture, Encoder, Hold, Parser, Sink, Staging};
use sampan_util::error::chain;
use sampan_util::{bounded, file, kept};
use sampan_volumes::data::WORK;

use sampan_base::data_dir::REGISTRIES_FILE;
use sampan_base::system::{mounts_below, sync_file_system};

/// The entries of a data directory that people write.
pub(crate) const NAMES: [&str; 3] = ["manifests", "static-pods", REGISTRIES_FILE];
/// The record, in the data directory. It is empty if the factory has left none of these.
pub const RECORD: &str = "runtime/factory";
/// Its files: the fingerprint of each entry, their copy, and its key.
const FINGERPRINTS: &str = "fingerprints.json";
const COPY: &str = "copy";
const KEY: &str = "key";

/// Records the present files as the factory's, unless there is a record. Blocks.
pub(crate) fn record_once(data_dir: &Path) {
    let record = data_dir.join(RECORD);
    if !record.exists()
        && let Err(error) = write_record(data_dir, &record)
    {
        tracing::warn!(
            error = chain(&error),
            "failed to record the factory's files; the next start tries again"
        );
    }
}

fn write_record(data_dir: &Path, record: &Path) -> io::Result<()> {
    let new = record.with_extension("new");
    remove(&new)?;
    file::make_private_dir(&new)?;
    let mut fingerprints = BTreeMap::new();
    for name in own_names(data_dir)? {
        if data_dir.join(name).exists() {
            fingerprints.insert(name, sampan_archive::fingerprint(data_dir, &[name])?);
        }
    }
    if !fingerprints.is_empty() {
        let copy = File::create(new.join(COPY))?;
        let mut encoder = Encoder(Writer::new(&Key::read_or_create(&new.join(KEY))?, &copy)?);
        let names: Vec<&str> = fingerprints.keys().copied().collect();
        let hold = || Ok(Box::new(()) as Hold);
        Capture { directory: data_dir, only: &names, work: None, hold: &hold }.run(&mut encoder)?;
        encoder.0.finish()?;
        copy.sync_all()?;
        kept::write_json(&new.join(FINGERPRINTS), &fingerprints)?;
    }
    fs::rename(&new, record)?;
    file::sync_parent(record)
}

/// The names that are no links, and have no mounts in them.
fn own_names(data_dir: &Path) -> io::Result<Vec<&'static str>> {
    let data_dir = data_dir.canonicalize()?;
    let mounts = mounts_below(&data_dir);
    let is_own = |path: PathBuf| !path.is_symlink() && !mounts.iter().any(|mount| mount.starts_with(&path));
    Ok(NAMES.into_iter().filter(|name| is_own(data_dir.join(name))).collect())
}

/// The names whose files are not the factory's, each with whether the factory had any. Without a record, all files are the factory's.
fn changed(data_dir: &Path) -> io::Result<Vec<(&'static str, bool)>> {
    let record = data_dir.join(RECORD);
    if !record.exists() {
        return Ok(Vec::new());
    }
    let mut recorded = BTreeMap::<String, String>::new();
    if sampan_archive::has_entries(&record)? {
        recorded = kept::from_json(&bounded::read_small(record.join(FINGERPRINTS))?)?;
    }
    let mut changed = Vec::new();
    for name in own_names(data_dir)? {
        let is_same = match recorded.get(name) {
            Some(recorded) => {
                sampan_archive::fingerprint(data_dir, &[name]).is_ok_and(|present| present == *recorded)
            }
            None => !data_dir.join(name).exists(),
        };
        if !is_same {
            changed.push((name, recorded.contains_key(name)));
        }
    }
    Ok(changed)
}

/// Reads the copy, and passes it to a sink.
fn read_copy(data_dir: &Path, mut sink: Option<&mut Staging>) -> io::Result<()> {
    let record = data_dir.join(RECORD);
    let mut copy = Reader::new(&Key::read(&record.join(KEY))?, File::open(record.join(COPY))?)?;
    let mut parser = Parser::default();
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = copy.read(&mut buffer)?;
        if length == 0 {
            return parser.finish().map(drop);
        }
        parser.push(buffer.split_at(length).0, sink.as_deref_mut().map(|sink| sink as &mut dyn Sink))?;
    }
}

/// Fails if the factory's files could not be brought back. Blocks.
pub(crate) fn check(data_dir: &Path) -> io::Result<()> {
    if changed(data_dir)?.iter().any(|(_, was_recorded)| *was_recorded) {
        read_copy(data_dir, None)?;
    }
    Ok(())
}

/// Deletes the entries that are not the factory's. Root does this ahead of a reset, because it may own them. Blocks.
pub fn remove_changed(data_dir: &Path) -> io::Result<()> {
    changed(data_dir)?.into_iter().try_for_each(|(name, _)| remove(&data_dir.join(name)))
}

/// Brings the factory's files back, and deletes all others. A second call completes an interrupted one. Blocks.
pub(crate) fn restore(data_dir: &Path) -> io::Result<()> {
    remove_changed(data_dir)?;
    let missing = changed(data_dir)?;
    if missing.is_empty() {
        return Ok(());
    }
    let work = data_dir.join(WORK);
    let mut staging = Staging::create(&work, 0)?;
    read_copy(data_dir, Some(&mut staging))?;
    let staged = staging.keep()?;
    for (name, _) in missing {
        fs::rename(staged.join(name), data_dir.join(name))?;
    }
    sync_file_system(data_dir)?;
    remove(&work)
}

/// Removes a file or a directory, if it exists. No link is followed.
fn remove(path: &Path) -> io::Result<()> {
    let removed = match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    };
    removed.map_err(|error| {
        io::Error::new(error.kind(), format!("failed to remove {}: {error}", path.display()))
    })
}
