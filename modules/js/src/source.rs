//! The files of one version of a script: reading them, noticing a change, and showing the line of an error.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

/// As much as a ConfigMap holds.
const MAX_BYTES: u64 = 1 << 20;
/// The link to the directory with the current version of a mounted ConfigMap; the node replaces it atomically.
const VERSION_LINK: &str = "..data";
const MAX_FRAMES: usize = 10;
const MAX_LINE_BYTES: usize = 160;

/// The contents of files by their names.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Source(pub BTreeMap<String, Vec<u8>>);

/// What changes when the files of a directory change.
#[derive(Debug, PartialEq, Eq)]
pub enum Stamp {
    Version(PathBuf),
    /// The name, size and time of each file of a directory that is not a ConfigMap.
    Files(Vec<(String, u64, Option<SystemTime>)>),
}

impl Stamp {
    pub fn read(directory: &Path) -> Self {
        match fs::read_link(directory.join(VERSION_LINK)) {
            Ok(version) => Self::Version(version),
            Err(_) => Self::Files(list(directory).unwrap_or_default()),
        }
    }
}

fn list(directory: &Path) -> io::Result<Vec<(String, u64, Option<SystemTime>)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().into_string().ok().filter(|name| !name.starts_with(".."));
        if let Some((name, file)) = name.zip(fs::metadata(entry.path()).ok().filter(fs::Metadata::is_file)) {
            files.push((name, file.len(), file.modified().ok()));
        }
    }
    Ok(files)
}

impl Source {
    /// Reads the files of a directory. They are of one version if its [`Stamp`] is the same before and after.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let (mut source, files) = (Self::default(), list(directory)?);
        if files.iter().map(|(_, bytes, _)| bytes).sum::<u64>() > MAX_BYTES {
            return Err(io::Error::other("the files have more than 1 MiB together"));
        }
        for (name, ..) in files {
            let content = fs::read(directory.join(&name))?;
            source.0.insert(name, content);
        }
        Ok(source)
    }

    /// The text of a file in UTF-8, or in UTF-16 with a byte order mark.
    pub fn text(&self, name: &str) -> Result<String, String> {
        let Some(bytes) = self.0.get(name) else {
            let names: Vec<_> = self.0.keys().map(String::as_str).collect();
            return Err(format!(
                "the file {name} does not exist; the script's directory has [{}]",
                names.join(", ")
            ));
        };
        let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
            char::decode_utf16(bytes.as_chunks().0.iter().map(|pair| unit(*pair))).map(Result::ok).collect()
        };
        let text: Option<String> = match bytes.as_slice() {
            [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
            [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
            [0xef, 0xbb, 0xbf, rest @ ..] | rest => str::from_utf8(rest).ok().map(str::to_owned),
        };
        text.filter(|text| !text.contains('\0'))
            .ok_or_else(|| format!("the file {name} is not text in UTF-8"))
    }

    /// The frames of a stack trace that are in these files, each on a new line, after the text of the first one's line.
    pub fn explain(&self, stack: &str) -> String {
        let mut explanation = String::new();
        let frames = stack.lines().filter_map(|frame| Some((frame.trim(), self.locate(frame)?)));
        for (frame, (name, number)) in frames.take(MAX_FRAMES) {
            if explanation.is_empty() {
                let text = self.text(name).unwrap_or_default();
                let line = text.lines().nth(number.saturating_sub(1)).unwrap_or_default().trim();
                let line = line.get(..line.floor_char_boundary(MAX_LINE_BYTES)).unwrap_or_default();
                let _ = write!(explanation, "\n    {name}:{number} | {line}");
            }
            let _ = write!(explanation, "\n    {frame}");
        }
        explanation
    }

    /// The file and line of a frame such as `at name (main.js:3:14)`.
    fn locate<'a>(&self, frame: &'a str) -> Option<(&'a str, usize)> {
        let mut parts = frame.trim_end_matches(')').rsplit(['(', ' ']).next()?.split(':');
        let name = parts.next().filter(|name| self.0.contains_key(*name))?;
        Some((name, parts.next()?.parse().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_editors_save_them() {
        let text = |bytes: &[u8]| Source([("a.js".to_owned(), bytes.to_vec())].into()).text("a.js");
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
