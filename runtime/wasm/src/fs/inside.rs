//! Opens a container's files on its behalf, with the paths and the permissions that the guest itself has. Blocking, unless a function is
//! asynchronous.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sampan_util::bounded;

use super::walk::Lookup;
use super::{FileKind, Handle, OpenFlags, Opened, Tree};

const FOR_READING: OpenFlags = OpenFlags {
    read: true,
    write: false,
    create: false,
    exclusive: false,
    truncate: false,
    directory: false,
    follow: true,
    sync: false,
};

/// Opens the directory with an absolute path; `None` if it does not exist.
pub(crate) fn directory(tree: &Arc<Tree>, path: &Path) -> io::Result<Option<Handle>> {
    if !path.is_absolute() {
        return Err(not_absolute(path));
    }
    existing(tree.open_root()?.open(path, OpenFlags { directory: true, ..FOR_READING }))
}

fn not_absolute(path: &Path) -> io::Error {
    io::Error::other(format!("{} is not an absolute path", path.display()))
}

/// Opens a directory in order to change it. Creates it and its parents, durably, unless they exist.
pub(crate) fn writable_directory(tree: &Arc<Tree>, path: &Path) -> io::Result<Handle> {
    let directory = match directory(tree, path)? {
        Some(existing) => existing,
        None => create_directories(&tree.open_root()?, path)?,
    };
    writable(directory)
}

/// Returns a directory if its volume can be written.
pub(crate) fn writable(directory: Handle) -> io::Result<Handle> {
    if directory.volume.read_only { Err(ErrorKind::ReadOnlyFilesystem.into()) } else { Ok(directory) }
}

fn create_directories(root: &Handle, path: &Path) -> io::Result<Handle> {
    let open =
        |path: &Path| root.open(path, OpenFlags { directory: true, follow: true, ..OpenFlags::default() });
    let mut parent = PathBuf::new();
    for name in path {
        let child = parent.join(name);
        match root.create_directory(&child) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
            Ok(()) => open(&parent)?.sync_all()?,
        }
        parent = child;
    }
    open(path)
}

/// Opens an entry of any type for reading; `None` if it does not exist.
pub(crate) fn entry(directory: &Handle, path: &Path) -> io::Result<Option<Handle>> {
    existing(directory.open(path, FOR_READING))
}

fn existing<T>(opened: io::Result<T>) -> io::Result<Option<T>> {
    match opened {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        opened => opened.map(Some),
    }
}

/// Opens a regular file for reading; `None` if there is none at this path.
pub(crate) fn file(directory: &Handle, path: impl AsRef<Path>) -> io::Result<Option<Handle>> {
    Ok(entry(directory, path.as_ref())?.filter(|file| file.kind == FileKind::Regular))
}

/// Reads a regular file of at most `limit` bytes; `None` if there is none at this path.
pub(crate) fn read(directory: &Handle, path: impl AsRef<Path>, limit: usize) -> io::Result<Option<Vec<u8>>> {
    let path = path.as_ref();
    let Some(file) = file(directory, path)? else { return Ok(None) };
    bounded::read_to_end(&*file, limit as u64).map(Some).map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => {
            io::Error::other(format!("the file {} is larger than {limit} bytes", path.display()))
        }
        _ => error,
    })
}

/// The same for an absolute path. It does not block, and needs no other thread if the kernel has the file in memory.
pub(crate) async fn load(tree: &Arc<Tree>, path: PathBuf, limit: usize) -> io::Result<Option<Vec<u8>>> {
    if !path.is_absolute() {
        return Err(not_absolute(&path));
    }
    let attempt = move |root: &Handle, lookup| {
        if lookup == Lookup::Blocking {
            return read(root, &path, limit);
        }
        match existing(root.open_by(&path, FOR_READING, lookup))? {
            None => Ok(None),
            Some(Opened::File(file)) if file.kind == FileKind::Regular => {
                let size = usize::try_from(file.metadata()?.len()).ok().filter(|size| *size <= limit);
                size.and_then(|size| file.read_cached(0, size)).map(Some).ok_or(ErrorKind::WouldBlock.into())
            }
            Some(_) => Err(ErrorKind::WouldBlock.into()),
        }
    };
    Arc::new(tree.open_root()?).look_up(attempt).await
}

/// The names in a directory that are UTF-8.
pub(crate) fn names(directory: &Handle) -> io::Result<impl Iterator<Item = io::Result<String>> + use<>> {
    Ok(directory.list()?.filter_map(|entry| entry.map(|entry| entry.name.into_string().ok()).transpose()))
}
