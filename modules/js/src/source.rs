//! The files of one version of a script: reading them, and showing the line of an error.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use sampan_files::{MAX_BYTES, Stamp};

use crate::packed::items;
use crate::source_map;

const MAX_FRAMES: usize = 10;
const MAX_LINE_BYTES: usize = 160;
const MAX_SUMMARY_BYTES: usize = 400;

/// The files as they are stored on the volume, so that storing them needs no copy in memory. It is a list of [`items`]:
/// the name of the main module, each file's name and content in the order of the names, and a checksum.
#[derive(Debug, PartialEq, Eq)]
pub struct Source {
    stored: Vec<u8>,
    /// The directory of a project. Its files never change, so they stay there.
    project: Option<PathBuf>,
}

/// The stamp of a script's directory. The names that begin with two dots are the node's.
pub fn stamp(directory: &Path) -> io::Result<Stamp> {
    Stamp::read(directory, |name| !name.starts_with(".."))
}

impl Source {
    pub fn of_project(directory: &Path, main: &str) -> Self {
        let mut source = Self { stored: Vec::new(), project: Some(directory.to_owned()) };
        source.push(main.as_bytes());
        source
    }

    /// Reads the files of a directory. They are of one version if its [`stamp`] is the same before and after.
    pub fn read(directory: &Path, main: &str) -> io::Result<Self> {
        let stamp = stamp(directory)?;
        let total = stamp.bytes();
        if total > MAX_BYTES {
            return Err(io::Error::other("the files have more than 1 MiB together"));
        }
        // With the exact size, the buffer does not double at its last item.
        let framing = stamp.files.iter().map(|file| file.name.len() + 8).sum::<usize>() + main.len() + 12;
        let mut source = Self { stored: Vec::with_capacity(total as usize + framing), project: None };
        source.push(main.as_bytes());
        for file in stamp.files {
            let Some(bytes) = file.size else { continue };
            source.push(file.name.as_bytes());
            // Reading in place spares a copy of the file. If its size has changed meanwhile, so has the stamp.
            source.stored.extend((bytes as u32).to_le_bytes());
            let start = source.stored.len();
            source.stored.resize(start + bytes as usize, 0);
            File::open(&file.path)?.read_exact(source.stored.get_mut(start..).unwrap_or_default())?;
        }
        source.push(&crc32fast::hash(&source.stored).to_le_bytes());
        Ok(source)
    }

    fn push(&mut self, item: &[u8]) {
        self.stored.extend((item.len() as u32).to_le_bytes());
        self.stored.extend(item);
    }

    /// Takes what [`Source::as_bytes`] has returned, unless it is damaged.
    pub fn decode(bytes: Vec<u8>) -> Option<Self> {
        let (content, last) = bytes.split_last_chunk::<8>()?;
        let is_intact = items(last).next()? == crc32fast::hash(content).to_le_bytes();
        is_intact.then_some(Self { stored: bytes, project: None })
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.stored
    }

    pub fn checksum(&self) -> u32 {
        self.stored.last_chunk().copied().map_or(0, u32::from_le_bytes)
    }

    /// The name of the main module.
    pub fn main(&self) -> &str {
        items(&self.stored).next().and_then(|name| str::from_utf8(name).ok()).unwrap_or_default()
    }

    fn files(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let mut items = items(&self.stored).skip(1);
        std::iter::from_fn(move || {
            let (name, content) = items.next().zip(items.next())?;
            Some((str::from_utf8(name).ok()?, content))
        })
    }

    /// The text of a file in UTF-8, or in UTF-16 with a byte order mark.
    pub fn text(&self, name: &str) -> Result<String, String> {
        if let Some(directory) = &self.project {
            return std::fs::read_to_string(directory.join(name)).map_err(|error| format!("{name}: {error}"));
        }
        let Some((_, bytes)) = self.files().find(|(other, _)| *other == name) else {
            let names: Vec<_> = self.files().map(|(name, _)| name).collect();
            return Err(format!(
                "the file {name} does not exist; the script's directory has [{}]",
                names.join(", ")
            ));
        };
        match sampan_files::decode(bytes) {
            (text, false) if !text.contains('\0') => Ok(text.into_owned()),
            _ => Err(format!("the file {name} is not text in UTF-8")),
        }
    }

    /// A piece of a project's file.
    pub fn read_at(&self, name: &str, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.project.as_ref().ok_or(io::ErrorKind::NotFound)?.join(name))?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = Vec::with_capacity(length as usize);
        file.take(length).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Replaces the positions in a project's bundle by those in its sources. The map is read each time, since errors are rare.
    pub fn map_positions(&self, text: String) -> String {
        let main = self.main();
        if self.project.is_none() || !text.contains(&format!("{main}:")) {
            return text;
        }
        let map = self.text(&format!("{main}.map")).unwrap_or_default();
        source_map::rewrite(&text, main, &self.text(main).unwrap_or_default(), &map).unwrap_or(text)
    }

    /// The frames of a stack trace that are in these files, each on a new line, after the text of the first one's line.
    pub fn explain(&self, stack: &str) -> String {
        let mut explanation = String::new();
        let frames = stack.lines().filter_map(|frame| Some((frame.trim(), self.locate(frame)?)));
        for (frame, (name, number)) in frames.take(MAX_FRAMES) {
            if explanation.is_empty() {
                explanation = self.show_line(name, number);
            }
            let _ = write!(explanation, "\n    {frame}");
        }
        explanation
    }

    /// The first line of the main module that has this string in quotes, as [`Source::explain`] shows it; or nothing.
    pub fn show_string(&self, string: &str) -> String {
        let quoted = ['"', '\'', '`'].map(|quote| format!("{quote}{string}{quote}"));
        let text = self.text(self.main()).unwrap_or_default();
        let index = text.lines().position(|line| quoted.iter().any(|quoted| line.contains(quoted)));
        index.map(|index| self.show_line(self.main(), index + 1)).unwrap_or_default()
    }

    fn show_line(&self, name: &str, number: usize) -> String {
        // A bundle's line would tell nobody anything.
        if self.project.is_some() {
            return String::new();
        }
        let text = self.text(name).unwrap_or_default();
        let line = text.lines().nth(number.saturating_sub(1)).unwrap_or_default().trim();
        let line = line.get(..line.floor_char_boundary(MAX_LINE_BYTES)).unwrap_or_default();
        format!("\n    {name}:{number} | {line}")
    }

    /// The file and line of a frame such as `at name (main.js:3:14)`.
    fn locate<'a>(&self, frame: &'a str) -> Option<(&'a str, usize)> {
        let mut parts = frame.trim_end_matches(')').rsplit(['(', ' ']).next()?.split(':');
        let name = parts
            .next()
            .filter(|name| *name == self.main() || self.files().any(|(other, _)| other == *name))?;
        Some((name, parts.next()?.parse().ok()?))
    }
}

/// An error in one line, with its file and line number. The text of that line is left out, since it may have a password.
pub fn summarize(error: &str) -> String {
    let mut lines = error.lines();
    let first = lines.next().unwrap_or_default();
    let first = first.get(..first.floor_char_boundary(MAX_SUMMARY_BYTES)).unwrap_or_default();
    match lines.find_map(|line| line.strip_prefix("    ")?.split_once(" | ")) {
        Some((place, _)) => format!("{place}: {first}"),
        None => first.to_owned(),
    }
}

#[cfg(test)]
impl Source {
    /// These files, with the main module `main.js`.
    pub fn of(files: &[(&str, impl AsRef<[u8]>)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        for (name, content) in files {
            std::fs::write(directory.path().join(name), content).unwrap();
        }
        Self::read(directory.path(), "main.js").unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_files_return_whole_or_not_at_all() {
        let source = Source::of(&[("main.js", "1"), ("empty", "")]);
        let bytes = source.as_bytes();
        assert_eq!(Source::decode(bytes.to_vec()).as_ref(), Some(&source));
        assert_eq!(source.files().collect::<Vec<_>>(), [("empty", &b""[..]), ("main.js", b"1")]);
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1;
            for bytes in [damaged, bytes[..at].to_vec(), vec![0; at]] {
                assert_eq!(Source::decode(bytes), None);
            }
        }
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        let text = |bytes: &[u8]| Source::of(&[("a.js", bytes)]).text("a.js");
        for bytes in
            [&b"1\xc2\xb0"[..], b"\xef\xbb\xbf1\xc2\xb0", b"\xff\xfe1\0\xb0\0", b"\xfe\xff\x001\0\xb0"]
        {
            assert_eq!(text(bytes).unwrap(), "1°");
        }
        for bytes in [&b"1\xb0"[..], b"1\x002\0"] {
            assert_eq!(text(bytes).unwrap_err(), "the file a.js is not text in UTF-8");
        }
    }
}
