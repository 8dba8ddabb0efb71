//! What the log needs of a directory.

use std::io;

/// A directory without subdirectories.
pub trait Disk {
    /// The names of the files, with their lengths.
    fn list(&mut self) -> io::Result<Vec<(String, u64)>>;

    fn exists(&mut self, name: &str) -> io::Result<bool>;

    /// Up to `length` bytes; fewer only at the file's end. The error `InvalidData` means that the medium is damaged.
    fn read(&mut self, name: &str, offset: u64, length: usize) -> io::Result<Vec<u8>>;

    /// Creates the file if it is missing. After an error, a part of the bytes may be written.
    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes a file's content durable.
    fn sync(&mut self, name: &str) -> io::Result<()>;

    /// Makes the names of the files durable.
    fn sync_directory(&mut self) -> io::Result<()>;

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()>;

    /// A missing file is no error.
    fn remove(&mut self, name: &str) -> io::Result<()>;
}
