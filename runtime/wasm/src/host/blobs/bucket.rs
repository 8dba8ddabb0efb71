//! A bucket on disk. Names are encoded as the keys of stores are. An object is written under another name and then
//! renamed, so that readers see all of it or the one before. Blocking.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Seek as _, SeekFrom};
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use percent_encoding::percent_decode_str;
use rustix::fs::AtFlags;

use crate::container::Container;
use crate::fs::inside;
use crate::host::store::files::{encode, encode_in, remove};
use crate::launch::Launch;

/// The directory of objects that are being written. No encoded name begins with a dot.
const INCOMING: &str = ".incoming";
/// An unfinished object that has not grown for so long was left by a crash.
const ABANDONED: Duration = Duration::from_secs(24 * 3600);

/// The names of a bucket's objects.
pub(super) type Names = Peekable<Box<dyn Iterator<Item = io::Result<String>> + Send>>;

/// A bucket. It holds no open file.
#[derive(Clone)]
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Bucket {
    launch: Arc<Launch>,
    pub(super) name: String,
    /// Its directory in the container.
    path: PathBuf,
}

/// An object that is being written. Dropping it removes it.
pub(super) struct Unfinished {
    launch: Arc<Launch>,
    name: String,
    pub file: File,
}

fn root(launch: &Launch) -> &Path {
    Path::new(launch.variable("SAMPAN_BLOB_DIR").unwrap_or("/var/lib/blobstore"))
}

pub(super) fn file_name(name: &str) -> io::Result<String> {
    let encoded = Some(encode(name)).filter(|encoded| (1..=255).contains(&encoded.len()));
    encoded.ok_or_else(|| {
        io::Error::other("a name must have 1 to 255 bytes, where a slash or a percent sign counts as three")
    })
}

/// The name of an object's file in its bucket's directory.
fn object_file(directory: &File, name: &str) -> io::Result<String> {
    file_name(name)?;
    let encoded = Some(encode_in(directory, name)?).filter(|encoded| encoded.len() <= 255);
    encoded.ok_or_else(|| {
        io::Error::other(
            "a name must have at most 255 bytes, where a capital letter or a byte outside ASCII counts as three on macOS",
        )
    })
}

/// When a file was created, in seconds since 1970.
pub(super) fn created_at(file: &Metadata) -> u64 {
    let time = file.created().or_else(|_| file.modified()).unwrap_or(UNIX_EPOCH);
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

impl Bucket {
    pub(super) fn new(container: &Container, name: String) -> io::Result<Self> {
        let launch = container.launched()?.clone();
        Ok(Self { path: root(&launch).join(file_name(&name)?), launch, name })
    }

    pub(super) fn exists(&self) -> io::Result<bool> {
        Ok(inside::directory(&self.launch.files, &self.path)?.is_some())
    }

    pub(super) fn directory(&self) -> io::Result<File> {
        let missing =
            || io::Error::new(ErrorKind::NotFound, format!("the container {:?} does not exist", self.name));
        inside::directory(&self.launch.files, &self.path)?.ok_or_else(missing)
    }

    /// The directory of a bucket that exists, if its volume can be written.
    fn writable(&self) -> io::Result<File> {
        self.directory()?;
        inside::writable_directory(&self.launch.files, &self.path)
    }

    pub(super) fn create(&self) -> io::Result<()> {
        inside::writable_directory(&self.launch.files, &self.path).map(drop)
    }

    pub(super) fn destroy(&self) -> io::Result<()> {
        if !self.exists()? {
            return Ok(());
        }
        self.delete(self.names()?)?;
        let parent = inside::writable_directory(&self.launch.files, root(&self.launch))?;
        rustix::fs::unlinkat(&parent, file_name(&self.name)?, AtFlags::REMOVEDIR)?;
        parent.sync_all()
    }

    pub(super) fn find(&self, name: &str) -> io::Result<Option<File>> {
        let directory = self.directory()?;
        inside::file(&directory, &object_file(&directory, name)?)
    }

    pub(super) fn object(&self, name: &str) -> io::Result<File> {
        self.find(name)?
            .ok_or_else(|| io::Error::new(ErrorKind::NotFound, format!("the object {name:?} does not exist")))
    }

    /// An object at the offset `first`, and how many bytes it has from there up to and including `last`.
    pub(super) fn range(&self, name: &str, first: u64, last: u64) -> io::Result<(File, u64)> {
        let mut file = self.object(name)?;
        let end = last.saturating_add(1).min(file.metadata()?.len());
        file.seek(SeekFrom::Start(first.min(end)))?;
        Ok((file, end.saturating_sub(first)))
    }

    pub(super) fn names(&self) -> io::Result<Names> {
        let visible = inside::names(&self.directory()?)?
            .filter(|name| !name.as_ref().is_ok_and(|name| name.starts_with('.')));
        let names: Box<dyn Iterator<Item = _> + Send> =
            Box::new(visible.map(|name| Ok(percent_decode_str(&name?).decode_utf8_lossy().into_owned())));
        Ok(names.peekable())
    }

    pub(super) fn delete(&self, mut names: impl Iterator<Item = io::Result<String>>) -> io::Result<()> {
        let directory = self.writable()?;
        names.try_for_each(|name| remove(&directory, &object_file(&directory, &name?)?))?;
        directory.sync_all()
    }

    pub(super) fn copy(&self, name: &str, target: &Self, target_name: &str) -> io::Result<()> {
        let copy = Unfinished::create(self.launch.clone())?;
        io::copy(&mut self.object(name)?, &mut &copy.file)?;
        copy.finish(target, target_name)
    }

    pub(super) fn rename(&self, name: &str, target: &Self, target_name: &str) -> io::Result<()> {
        self.object(name)?;
        let (from, to) = (self.writable()?, target.writable()?);
        rustix::fs::renameat(&from, object_file(&from, name)?, &to, object_file(&to, target_name)?)?;
        to.sync_all().and_then(|()| from.sync_all())
    }
}

impl Unfinished {
    fn directory(launch: &Launch) -> io::Result<File> {
        inside::writable_directory(&launch.files, &root(launch).join(INCOMING))
    }

    /// Creates an empty object, and removes abandoned ones.
    pub(super) fn create(launch: Arc<Launch>) -> io::Result<Self> {
        let directory = Self::directory(&launch)?;
        for name in inside::names(&directory)?.flatten() {
            let written =
                inside::file(&directory, &name)?.and_then(|file| file.metadata().ok()?.modified().ok());
            if written.is_some_and(|written| written.elapsed().is_ok_and(|age| age > ABANDONED)) {
                remove(&directory, &name)?;
            }
        }
        let name = format!("{:016x}", getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?);
        Ok(Self { file: inside::create_file(&directory, &name)?, launch, name })
    }

    /// Makes it an object of a bucket, durably.
    pub(super) fn finish(&self, bucket: &Bucket, name: &str) -> io::Result<()> {
        self.file.sync_data()?;
        let to = bucket.writable()?;
        rustix::fs::renameat(Self::directory(&self.launch)?, &self.name, &to, object_file(&to, name)?)?;
        to.sync_all()
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // A file that stays is removed as abandoned, or with the container.
        if let Ok(Some(directory)) = inside::directory(&self.launch.files, &root(&self.launch).join(INCOMING))
        {
            let _ = remove(&directory, &self.name);
        }
    }
}
