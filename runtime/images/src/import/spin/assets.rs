//! Finds the files that `files` and `exclude_files` of a `spin.toml` select.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use glob::Pattern;

use super::super::archive::inside;
use super::super::limits;
use super::content::too_large;
use super::schema::Mount;
use crate::error::ImportError;

/// The pattern of all files below a directory.
const EVERYTHING: &str = "**/*";

/// The selected files: their paths on this machine, by their paths in the guest. `root` is the manifest's directory. As in
/// Spin, a file that is named on its own is never excluded.
pub(super) fn select(
    root: &Path,
    mounts: &[Mount],
    excluded: &[String],
) -> Result<BTreeMap<PathBuf, PathBuf>, ImportError> {
    let excluded =
        excluded.iter().map(|text| Pattern::new(text.trim_start_matches("./")).map_err(invalid(text)));
    let excluded = excluded.collect::<Result<Vec<_>, _>>()?;
    let mut selected = BTreeMap::new();
    for mount in mounts {
        let (source, destination) = match mount {
            Mount::Pattern(pattern) => (pattern, pattern),
            Mount::Placement { source, destination } => (source, destination),
        };
        let outside = || {
            ImportError::broken(format!(
                "files: {source:?} leads out of the application's directory or the guest's; \
                 use a relative source with a destination"
            ))
        };
        if Path::new(source).is_absolute() {
            return Err(outside());
        }
        let (from, to) = (root.join(source), inside(destination.as_bytes()).map_err(|_| outside())?);
        let (base, pattern, to) = match mount {
            _ if from.is_file() => {
                selected.insert(to, from);
                continue;
            }
            _ if from.is_dir() => (from, EVERYTHING, to),
            Mount::Pattern(pattern) if Pattern::escape(pattern) != *pattern => {
                (root.to_owned(), pattern.as_str(), PathBuf::new())
            }
            _ => return Err(ImportError::broken(format!("files: {source:?} does not exist"))),
        };
        for file in matching(&base, pattern)? {
            if !excluded.iter().any(|pattern| pattern.matches_path(&below(&file, root))) {
                selected.insert(to.join(below(&file, &base)), file);
            }
        }
    }
    Ok(selected)
}

/// The files that match a pattern, which is relative to `base`.
pub(super) fn matching(base: &Path, pattern: &str) -> Result<Vec<PathBuf>, ImportError> {
    let base: PathBuf = base.components().collect();
    let whole = format!("{}/{}", Pattern::escape(utf8(&base)?), pattern.trim_start_matches("./"));
    let mut files = Vec::new();
    for (count, path) in glob::glob(&whole).map_err(invalid(pattern))?.enumerate() {
        if count >= limits::FILES {
            return Err(too_large());
        }
        let path = path.map_err(|error| ImportError::broken(error.to_string()))?;
        if path.is_file() {
            files.push(path);
        }
    }
    Ok(files)
}

/// A path as a string, as patterns and Spin's lock file need it.
pub(super) fn utf8(path: &Path) -> Result<&str, ImportError> {
    path.to_str().ok_or_else(|| ImportError::unsupported(format!("the path {path:?} is not UTF-8")))
}

/// A path relative to a directory with which it begins.
fn below(path: &Path, directory: &Path) -> PathBuf {
    let relative = path.strip_prefix(directory).unwrap_or(path);
    relative.components().filter(|part| *part != Component::CurDir).collect()
}

fn invalid(pattern: &str) -> impl FnOnce(glob::PatternError) -> ImportError + use<'_> {
    move |error| ImportError::broken(format!("invalid pattern {pattern:?}: {}", error.msg))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn patterns_directories_and_placements_select_files() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("app [1]");
        for name in ["a.txt", "web/.hidden", "web/b.txt", "web/private/c.txt", "../shared/d.txt"] {
            let path = root.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, name).unwrap();
        }
        let selected = |mount: Value| -> Result<String, String> {
            let mounts: [Mount; 1] = [serde_json::from_value(mount).unwrap()];
            let files =
                select(&root, &mounts, &["web/private/*".into()]).map_err(|error| format!("{error:?}"))?;
            assert!(files.values().all(|file| file.is_file()));
            Ok(files.keys().map(|path| path.to_str().unwrap()).collect::<Vec<_>>().join(" "))
        };
        for (mount, expected) in [
            (json!("./*"), "a.txt"),
            (json!("**/*.txt"), "a.txt web/b.txt"),
            (json!("web"), "web/.hidden web/b.txt"),
            (json!("web/private/c.txt"), "web/private/c.txt"),
            (json!("none/*"), ""),
            (json!({"source": "./web/", "destination": "/"}), ".hidden b.txt"),
            (json!({"source": "a.txt", "destination": "/etc/b"}), "etc/b"),
            (json!({"source": "../shared", "destination": "s"}), "s/d.txt"),
        ] {
            assert_eq!(selected(mount.clone()).as_deref(), Ok(expected), "{mount}");
        }
        for (mount, part) in [
            (json!("none.txt"), "does not exist"),
            (json!("../shared/*"), "leads out"),
            (json!({"source": "web", "destination": "/../x"}), "leads out"),
            (json!("a**b"), "invalid pattern"),
        ] {
            let error = selected(mount).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn a_directory_whose_name_is_not_utf8_is_refused() {
        use std::os::unix::ffi::OsStrExt as _;
        assert!(matching(std::ffi::OsStr::from_bytes(b"m\xe4rz").as_ref(), EVERYTHING).is_err());
    }
}
