//! Opens a container's files on its behalf. Like the guest's own calls, no link leads out of a mount. Blocking.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use cap_primitives::fs::{self, FollowSymlinks, OpenOptions, OpenOptionsExt as _};
use sampan_util::bounded;

use super::{Handle, MaterialisedFiles, OpenFlags, Preopen, Volume};

/// The mount that contains a path of the container, and the path within it.
pub(crate) fn locate<'a>(
    files: &'a MaterialisedFiles,
    path: &'a Path,
) -> io::Result<(&'a Preopen, &'a Path)> {
    let mounts =
        files.preopens.iter().filter_map(|mount| Some((mount, path.strip_prefix(&mount.guest).ok()?)));
    let found = mounts.max_by_key(|(mount, _)| mount.guest.len());
    found.ok_or_else(|| io::Error::other(format!("{} is not an absolute path", path.display())))
}

/// Opens a directory; `None` if it does not exist.
pub(crate) fn directory(
    files: &MaterialisedFiles,
    volumes: &[Arc<Volume>],
    path: &Path,
) -> io::Result<Option<Handle>> {
    let (root, rest) = mount(files, volumes, path)?;
    open(&root, &rest.join("."), libc::O_DIRECTORY)?.map(|directory| root.adopt(directory)).transpose()
}

/// The directory of the mount that contains a path, and the path within it. `volumes` has one for each mount.
pub(crate) fn mount<'a>(
    files: &'a MaterialisedFiles,
    volumes: &[Arc<Volume>],
    path: &'a Path,
) -> io::Result<(Handle, &'a Path)> {
    let (found, rest) = locate(files, path)?;
    let mut mounts = files.preopens.iter().zip(volumes);
    let (_, volume) = mounts.find(|(mount, _)| std::ptr::eq(*mount, found)).ok_or(ErrorKind::NotFound)?;
    // The directory is opened for reading, so that it can be synced.
    let directory = open(&found.open()?, ".".as_ref(), libc::O_DIRECTORY)?.ok_or(ErrorKind::NotFound)?;
    Ok((Handle::of_mount(volume, directory.into()), rest))
}

/// Makes a handle of a file that was opened in the directory with this path, so that it can outlast a blocking call.
pub(crate) fn keep(
    files: &MaterialisedFiles,
    volumes: &[Arc<Volume>],
    directory: &Path,
    file: File,
) -> io::Result<Arc<Handle>> {
    let (root, _) = mount(files, volumes, directory)?;
    root.adopt(file).map(Arc::new)
}

/// Opens a directory in order to change it. Creates it and its parents, durably, unless they exist.
pub(crate) fn writable_directory(
    files: &MaterialisedFiles,
    volumes: &[Arc<Volume>],
    path: &Path,
) -> io::Result<Handle> {
    let (mut parent, rest) = mount(files, volumes, path)?;
    if parent.volume.read_only {
        return Err(ErrorKind::ReadOnlyFilesystem.into());
    }
    parent.volume.begin_change()?;
    if let Some(existing) = open(&parent, &rest.join("."), libc::O_DIRECTORY)? {
        return parent.adopt(existing);
    }
    for name in rest.iter().map(Path::new) {
        match parent.create_directory(name) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
            Ok(()) => parent.sync_all()?,
        }
        let child = open(&parent, name, libc::O_DIRECTORY)?.ok_or(ErrorKind::NotFound)?;
        parent = parent.adopt(child)?;
    }
    Ok(parent)
}

/// Opens an entry of any type for reading; `None` if it does not exist.
pub(crate) fn entry(directory: &Handle, path: &Path) -> io::Result<Option<File>> {
    match directory.mounted_file(path, FollowSymlinks::Yes) {
        Some(file) => file.open(OpenFlags::default())?.try_clone().map(Some),
        // Opening a named pipe would wait for its writer.
        None => open(directory, path, libc::O_NONBLOCK | libc::O_NOCTTY),
    }
}

/// Opens a regular file for reading; `None` if the directory has none of this name.
pub(crate) fn file(directory: &Handle, name: &str) -> io::Result<Option<File>> {
    let Some(file) = entry(directory, name.as_ref())? else { return Ok(None) };
    if file.metadata()?.is_file() { Ok(Some(file)) } else { Ok(None) }
}

/// Reads a regular file of at most `limit` bytes; `None` if the directory has none of this name.
pub(crate) fn read(directory: &Handle, name: &str, limit: usize) -> io::Result<Option<Vec<u8>>> {
    let Some(file) = file(directory, name)? else { return Ok(None) };
    bounded::read_to_end(file, limit as u64).map(Some).map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => io::Error::other(format!("the file {name} is larger than {limit} bytes")),
        _ => error,
    })
}

/// The names in a directory that are UTF-8.
pub(crate) fn names(directory: &File) -> io::Result<impl Iterator<Item = io::Result<String>> + use<>> {
    let entries = fs::read_base_dir(directory)?;
    Ok(entries.filter_map(|entry| entry.map(|entry| entry.file_name().into_string().ok()).transpose()))
}

fn open(directory: &File, path: &Path, flags: i32) -> io::Result<Option<File>> {
    match fs::open(directory, path, OpenOptions::new().read(true).custom_flags(flags)) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        opened => opened.map(Some),
    }
}
