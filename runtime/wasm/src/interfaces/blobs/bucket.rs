//! A bucket on disk. Names are encoded as the keys of stores are. An object is written under another name and then
//! renamed, so that readers see all of it or the one before. Blocking.

use std::fs::Metadata;
use std::io::{self, ErrorKind, Read as _};
use std::iter::Peekable;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

use percent_encoding::percent_decode_str;

use crate::container::state_directory::StateKind;
use crate::container::{Container, Launch};
use crate::fs::{Handle, inside};
use crate::interfaces::store::files::{MAX_NAME_BYTES, encode, encode_in, remove};

/// The directory of objects that are being written. No encoded name begins with a dot.
const INCOMING: &str = ".incoming";
/// An unfinished object that has not grown for so long was left by a crash.
const STALE_UPLOAD_AGE: Duration = Duration::from_secs(24 * 3600);
/// How many bytes of an object are copied at a time.
const COPY_BYTES: usize = 64 << 10;

/// The names of a bucket's objects.
pub(super) type Names = Peekable<Box<dyn Iterator<Item = io::Result<String>> + Send>>;

/// A bucket. It holds no open file.
#[derive(Clone)]
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Bucket {
    pub(super) launch: Arc<Launch>,
    pub(super) name: String,
    /// Its directory in the container.
    path: PathBuf,
}

/// An object that is being written. Dropping it removes it.
pub(super) struct PartialObject {
    launch: Arc<Launch>,
    name: String,
    pub file: Handle,
    is_finished: AtomicBool,
}

fn root(launch: &Launch) -> &Path {
    Path::new(launch.directory_of(StateKind::OBJECTS))
}

pub(super) fn file_name(name: &str) -> io::Result<String> {
    let encoded = encode(name);
    if !(1..=MAX_NAME_BYTES).contains(&encoded.len()) {
        return Err(io::Error::other(
            "a name must have 1 to 255 bytes, where a slash or a percent sign counts as three",
        ));
    }
    Ok(encoded)
}

/// The name of an object's file in its bucket's directory.
fn object_file(directory: &Handle, name: &str) -> io::Result<String> {
    file_name(name)?;
    let encoded = encode_in(directory, name)?;
    if encoded.len() > MAX_NAME_BYTES {
        return Err(io::Error::other(
            "a name must have at most 255 bytes, where a capital letter or a byte outside ASCII counts as three on macOS",
        ));
    }
    Ok(encoded)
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
        Ok(self.launch.directory(&self.path)?.is_some())
    }

    pub(super) fn directory(&self) -> io::Result<Handle> {
        let missing =
            || io::Error::new(ErrorKind::NotFound, format!("the container {:?} does not exist", self.name));
        self.launch.directory(&self.path)?.ok_or_else(missing)
    }

    /// The directory of a bucket that exists, if its volume can be written.
    fn writable(&self) -> io::Result<Handle> {
        inside::writable(self.directory()?)
    }

    pub(super) fn create(&self) -> io::Result<()> {
        self.launch.writable_directory(&self.path).map(drop)
    }

    pub(super) fn destroy(&self) -> io::Result<()> {
        if !self.exists()? {
            return Ok(());
        }
        self.delete(self.names()?)?;
        let parent = self.launch.writable_directory(root(&self.launch))?;
        parent.remove_directory(file_name(&self.name)?.as_ref())?;
        parent.sync_all()
    }

    pub(super) fn find(&self, name: &str) -> io::Result<Option<Handle>> {
        let directory = self.directory()?;
        inside::file(&directory, &object_file(&directory, name)?)
    }

    pub(super) fn object(&self, name: &str) -> io::Result<Handle> {
        self.find(name)?
            .ok_or_else(|| io::Error::new(ErrorKind::NotFound, format!("the object {name:?} does not exist")))
    }

    /// An object, and the offsets that it has from `first` up to and including `last`.
    pub(super) fn range(&self, name: &str, first: u64, last: u64) -> io::Result<(Arc<Handle>, Range<u64>)> {
        let file = Arc::new(self.object(name)?);
        let end = last.saturating_add(1).min(file.metadata()?.len());
        Ok((file, first.min(end)..end))
    }

    pub(super) fn names(&self) -> io::Result<Names> {
        let visible = inside::names(&self.directory()?)?
            .filter(|name| !name.as_ref().is_ok_and(|name| name.starts_with('.')));
        let names: Box<dyn Iterator<Item = _> + Send> =
            Box::new(visible.map(|name| Ok(percent_decode_str(&name?).decode_utf8_lossy().into_owned())));
        Ok(names.peekable())
    }

    pub(super) fn delete(&self, names: impl Iterator<Item = io::Result<String>>) -> io::Result<()> {
        let directory = self.writable()?;
        for name in names {
            remove(&directory, &object_file(&directory, &name?)?)?;
        }
        directory.sync_all()
    }

    pub(super) fn copy(&self, name: &str, target: &Self, target_name: &str) -> io::Result<()> {
        let copy = PartialObject::create(self.launch.clone())?;
        let object = self.object(name)?;
        let mut buffer = vec![0; COPY_BYTES];
        while let count @ 1.. = (&*object.file).read(&mut buffer)? {
            copy.file.append(buffer.get(..count).unwrap_or_default())?;
        }
        copy.finish(target, target_name)
    }

    pub(super) fn rename(&self, name: &str, target: &Self, target_name: &str) -> io::Result<()> {
        self.object(name)?;
        let from = self.writable()?;
        let to = target.writable()?;
        from.rename(object_file(&from, name)?.as_ref(), &to, object_file(&to, target_name)?.as_ref())?;
        to.sync_all()?;
        from.sync_all()
    }
}

impl PartialObject {
    fn directory(launch: &Launch) -> io::Result<Handle> {
        launch.writable_directory(&root(launch).join(INCOMING))
    }

    /// Creates an empty object, and removes abandoned ones.
    pub(super) fn create(launch: Arc<Launch>) -> io::Result<Self> {
        let directory = Self::directory(&launch)?;
        for name in inside::names(&directory)?.flatten() {
            let written =
                inside::file(&directory, &name)?.and_then(|file| file.metadata().ok()?.modified().ok());
            if written.is_some_and(|written| written.elapsed().is_ok_and(|age| age > STALE_UPLOAD_AGE)) {
                remove(&directory, &name)?;
            }
        }
        let name = format!("{:016x}", getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?);
        Ok(Self { file: directory.create_file(&name)?, launch, name, is_finished: AtomicBool::new(false) })
    }

    /// Makes it an object of a bucket, durably.
    pub(super) fn finish(&self, bucket: &Bucket, name: &str) -> io::Result<()> {
        // The data is synced before the rename, so that a crash cannot leave a partial object under its name.
        self.file.sync_data()?;
        let to = bucket.writable()?;
        Self::directory(&self.launch)?.rename(self.name.as_ref(), &to, object_file(&to, name)?.as_ref())?;
        self.is_finished.store(true, Relaxed);
        to.sync_all()
    }
}

impl Drop for PartialObject {
    fn drop(&mut self) {
        // A file that stays is removed as abandoned, or with the container.
        if !self.is_finished.load(Relaxed) {
            let launch = self.launch.clone();
            let name = std::mem::take(&mut self.name);
            drop(self.launch.threads.start(move || remove(&Self::directory(&launch)?, &name)));
        }
    }
}
