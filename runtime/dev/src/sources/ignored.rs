//! The files that start no build: what editors keep beside a file, and what git ignores.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use glob::MatchOptions;

/// The ends of the names of backups and of files that are being saved. Those that begin with a dot are hidden anyway.
const BACKUP_ENDS: [&str; 9] =
    ["~", "#", ".bak", ".orig", ".swp", ".tmp", ".crswap", "___jb_tmp___", "___jb_old___"];
/// The file by which Vim tests a directory.
const VIM_PROBE: &str = "4913";

/// Whether a file name is that of an editor's backup.
pub(super) fn is_backup(name: &str) -> bool {
    name == VIM_PROBE || BACKUP_ENDS.iter().any(|end| name.ends_with(end))
}

/// A line of a `.gitignore`.
#[derive(Debug)]
struct Pattern {
    /// It matches the path from that file's directory on.
    glob: glob::Pattern,
    is_exception: bool,
    is_for_directories: bool,
}

impl Pattern {
    fn parse(line: &str) -> Option<Self> {
        let line = line.trim_end();
        if line.is_empty() || line.starts_with('#') {
            return None;
        }
        let rule = line.strip_prefix('!').unwrap_or(line);
        let path = rule.trim_end_matches('/');
        // Without a slash it is a name, in any directory.
        let glob =
            if path.contains('/') { path.trim_start_matches('/').to_owned() } else { format!("**/{path}") };
        let glob = glob::Pattern::new(&glob).ok()?;
        Some(Self { glob, is_exception: rule != line, is_for_directories: path != rule })
    }

    fn matches(&self, path: &Path, is_directory: bool) -> bool {
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        (is_directory || !self.is_for_directories) && self.glob.matches_path_with(path, options)
    }
}

/// The patterns of the `.gitignore` files that apply in a directory, the outermost first.
#[derive(Clone, Debug, Default)]
pub(super) struct GitIgnore {
    directory: PathBuf,
    files: Vec<Arc<(PathBuf, Vec<Pattern>)>>,
}

impl GitIgnore {
    /// The patterns in a directory that the user has named. If its repository ignores it as a whole, only its own count.
    pub(super) fn of(directory: &Path) -> Self {
        let directory = std::fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned());
        let root = directory.ancestors().find(|path| path.join(".git").exists()).unwrap_or(&directory);
        let mut patterns = Self::default().with_file_of(root.to_owned());
        for name in directory.strip_prefix(root).unwrap_or(Path::new("")) {
            if patterns.ignores(name.as_ref(), true) {
                patterns.files.clear();
            }
            patterns = patterns.enter(name.as_ref());
        }
        patterns
    }

    /// The patterns in a subdirectory.
    pub(super) fn enter(&self, name: &Path) -> Self {
        self.clone().with_file_of(self.directory.join(name))
    }

    fn with_file_of(mut self, directory: PathBuf) -> Self {
        if let Ok(text) = sampan_util::text::read(&directory.join(".gitignore")) {
            let patterns = text.lines().filter_map(Pattern::parse).collect();
            self.files.push(Arc::new((directory.clone(), patterns)));
        }
        Self { directory, ..self }
    }

    /// Whether git ignores an entry of the directory. The last pattern that matches decides.
    pub(super) fn ignores(&self, name: &Path, is_directory: bool) -> bool {
        let path = self.directory.join(name);
        for (base, patterns) in self.files.iter().rev().map(Arc::as_ref) {
            let relative = path.strip_prefix(base).unwrap_or(&path);
            if let Some(pattern) =
                patterns.iter().rev().find(|pattern| pattern.matches(relative, is_directory))
            {
                return !pattern.is_exception;
            }
        }
        false
    }
}
