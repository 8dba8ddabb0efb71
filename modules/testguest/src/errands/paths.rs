//! Errands that name a file by its path.

use std::ffi::{CString, c_char, c_int};
use std::fs::{self, File, FileType, Metadata};
use std::io::{self, Read as _};
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::words::quote_bytes;

/// Reads at most `count` bytes.
pub fn read(path: &Path, count: u64) -> io::Result<String> {
    read_from(&File::open(path)?, count)
}

/// Reads at most `count` bytes of an open file.
pub fn read_from(file: &File, count: u64) -> io::Result<String> {
    let mut content = Vec::new();
    file.take(count).read_to_end(&mut content)?;
    Ok(quote_bytes(&content))
}

/// Whether a file has other bytes each time that it is opened.
pub fn is_random(path: &Path) -> io::Result<String> {
    let mut samples = [[0; 32]; 2];
    for sample in &mut samples {
        File::open(path)?.read_exact(sample)?;
    }
    Ok((samples[0] != samples[1]).to_string())
}

/// A file's type, and the size of a regular file.
pub fn describe(metadata: Metadata) -> String {
    if metadata.is_file() {
        return format!("file of {} bytes", metadata.len());
    }
    type_name(metadata.file_type()).to_owned()
}

fn type_name(file_type: FileType) -> &'static str {
    if file_type.is_file() {
        "file"
    } else if file_type.is_dir() {
        "directory"
    } else if file_type.is_symlink() {
        "link"
    } else {
        "special"
    }
}

/// The times of the last access and modification, in milliseconds since 1970.
pub fn times(path: &Path) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    let milliseconds =
        |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let accessed = milliseconds(metadata.accessed()?);
    let modified = milliseconds(metadata.modified()?);
    Ok(format!("accessed {accessed}, modified {modified}"))
}

/// Whether a file was modified within the last hour.
pub fn age(path: &Path) -> io::Result<String> {
    let age = fs::metadata(path)?.modified()?.elapsed().unwrap_or_default();
    Ok(if age < Duration::from_secs(3600) { "recent" } else { "old" }.to_owned())
}

/// A directory's entries in order, with `/` after a directory and `@` after a link.
pub fn list(path: &Path) -> io::Result<String> {
    let mut names: Vec<String> = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let file_type = entry.file_type()?;
        let mut name = entry.file_name().as_encoded_bytes().escape_ascii().to_string();
        if file_type.is_dir() {
            name.push('/');
        } else if file_type.is_symlink() {
            name.push('@');
        }
        names.push(name);
    }
    names.sort();
    Ok(format!("[{}]", names.join(" ")))
}

/// Those of `names` that a directory lists. Its other entries may depend on the image or the runtime.
pub fn listed(path: &Path, names: &[&str]) -> io::Result<String> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(path)? {
        entries.push(entry?.file_name());
    }
    let mut found = names.to_vec();
    found.retain(|name| entries.iter().any(|entry| entry == name));
    Ok(format!("[{}]", found.join(" ")))
}

#[allow(unsafe_code, reason = "the standard library's function is unstable for WASI")]
pub fn symlink(target: Vec<u8>, link: Vec<u8>) -> io::Result<()> {
    unsafe extern "C" {
        fn symlink(target: *const c_char, link: *const c_char) -> c_int;
    }
    let target = CString::new(target)?;
    let link = CString::new(link)?;
    // SAFETY: both strings end with a null byte, and outlive the call.
    match unsafe { symlink(target.as_ptr(), link.as_ptr()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
