//! Keeps a project's support code the same as this program's. It never removes a file that it has not written, so builds
//! may keep their caches beside it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Component, Path};

use sampan_base::error::{CommandError, WithContext};
use sampan_util::bounded;

use super::templates::Files;
use super::write;

/// The file that marks a directory as sampan's, and lists the files that sampan has written there.
const RECORD: &str = ".sampan-sdk";
const RECORD_HEAD: &str = "# `sampan sdk` writes these files, and undoes changes to them.\n";

/// Writes the files that differ, so that compilers see no change in the others, and removes those of earlier versions.
pub(super) fn update(directory: &Path, files: &Files) -> Result<(), CommandError> {
    let record = read_record(directory)?;
    let earlier: BTreeSet<_> = record.lines().filter(|line| is_listed_path(line)).collect();
    let wanted: BTreeSet<_> = files.keys().copied().collect();
    // The record is written first, so that it lists every file even if this process is interrupted.
    write_record(directory, &(&earlier | &wanted))?;
    for stale in earlier.difference(&wanted) {
        remove(directory, Path::new(stale))?;
    }
    for (path, content) in files {
        write_if_changed(&directory.join(path), content)?;
    }
    write_record(directory, &wanted)
}

/// The record of a directory; it is empty if the directory is empty or missing.
fn read_record(directory: &Path) -> Result<String, CommandError> {
    let path = directory.join(RECORD);
    match sampan_util::text::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        read => return read.with_context(|| format!("failed to read {}", path.display())),
    }
    if std::fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(CommandError::new(format!(
            "{} has files that 'sampan sdk' has not written; to replace them, move the directory away",
            directory.display()
        )));
    }
    Ok(String::new())
}

/// Whether a line of the record names a file below its directory.
fn is_listed_path(line: &str) -> bool {
    let is_below = Path::new(line).components().all(|part| matches!(part, Component::Normal(_)));
    is_below && !line.is_empty() && !line.starts_with('#')
}

fn write_record(directory: &Path, paths: &BTreeSet<&str>) -> Result<(), CommandError> {
    let text = paths.iter().fold(RECORD_HEAD.to_owned(), |text, path| text + path + "\n");
    write_if_changed(&directory.join(RECORD), text.as_bytes())
}

fn write_if_changed(path: &Path, content: &[u8]) -> Result<(), CommandError> {
    if bounded::read_file(path, content.len() as u64).is_ok_and(|present| present == content) {
        return Ok(());
    }
    write(path, content)
}

/// Removes a file below a directory, and the directories that become empty.
fn remove(directory: &Path, file: &Path) -> Result<(), CommandError> {
    let path = directory.join(file);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        removed => removed.with_context(|| format!("failed to remove {}", path.display()))?,
    }
    for parent in file.ancestors().skip(1) {
        // This fails at the first directory with other files, at the latest at the one with the record.
        if std::fs::remove_dir(directory.join(parent)).is_err() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::SystemTime;

    use super::*;

    fn files(texts: &[(&'static str, &str)]) -> Files {
        texts.iter().map(|(path, text)| (*path, text.as_bytes().to_vec())).collect()
    }

    #[test]
    fn an_update_touches_only_changed_and_stale_files() {
        let project = tempfile::tempdir().unwrap();
        let directory = project.path().join("support");
        let path = |name: &str| directory.join(name);
        update(&directory, &files(&[("same", "1"), ("edited", "1"), ("old/deep/stale", "1")])).unwrap();
        fs::File::open(path("same")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        for name in ["edited", "cache", "../main.c"] {
            fs::write(path(name), "12").unwrap();
        }
        fs::write(path(RECORD), fs::read_to_string(path(RECORD)).unwrap() + "../main.c\n").unwrap();

        update(&directory, &files(&[("same", "1"), ("edited", "1"), ("old", "2")])).unwrap();
        let texts =
            ["edited", "old", "cache", "../main.c"].map(|name| fs::read_to_string(path(name)).unwrap());
        assert_eq!(texts, ["1", "2", "12", "12"]);
        assert_eq!(path("same").metadata().unwrap().modified().unwrap(), SystemTime::UNIX_EPOCH);
    }

    #[test]
    fn the_support_code_of_an_earlier_project_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("abi.c"), "own").unwrap();
        let error = update(directory.path(), &files(&[("abi.c", "new")])).unwrap_err();
        assert!(error.to_string().contains("has not written"), "{error}");
        assert_eq!(fs::read_to_string(directory.path().join("abi.c")).unwrap(), "own");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
