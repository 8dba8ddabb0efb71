//! A disk for tests, which can be full, can fail, and can lose what was not synced.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::rc::Rc;

use super::Disk;

#[derive(Clone, Default)]
pub struct Simulated(pub Rc<RefCell<Volume>>);

#[derive(Default)]
pub struct Volume {
    pub files: BTreeMap<String, File>,
    pub capacity: Option<usize>,
    pub is_broken: bool,
    /// So many of the next writes and syncs succeed, and then one fails.
    pub fails_after: Option<usize>,
    pub writes: usize,
    pub syncs: usize,
}

#[derive(Default)]
pub struct File {
    pub bytes: Vec<u8>,
    /// So many of the next reads of its second page, or of its only one, fail.
    pub read_errors: usize,
    synced: Vec<u8>,
    is_linked: bool,
    /// The bytes that were written since the last sync. A sync that fails forgets them, as Linux does.
    dirty: Vec<Range<usize>>,
}

impl Volume {
    fn count_call(&mut self) -> io::Result<()> {
        let is_due = self.fails_after == Some(0);
        self.fails_after = self.fails_after.and_then(|calls| calls.checked_sub(1));
        if is_due { Err(ErrorKind::InvalidData.into()) } else { Ok(()) }
    }
}

impl Simulated {
    pub fn cut_power(&self) {
        let files = &mut self.0.borrow_mut().files;
        files.retain(|_, file| file.is_linked);
        for file in files.values_mut() {
            file.bytes = file.synced.clone();
            file.dirty.clear();
        }
    }

    pub fn used(&self) -> usize {
        self.0.borrow().files.values().map(|file| file.bytes.len()).sum()
    }
}

impl Disk for Simulated {
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        Ok(self.0.borrow().files.iter().map(|(name, file)| (name.clone(), file.bytes.len() as u64)).collect())
    }

    fn exists(&mut self, name: &str) -> io::Result<bool> {
        Ok(self.0.borrow().files.contains_key(name))
    }

    fn read(&mut self, name: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut volume = self.0.borrow_mut();
        let file = volume.files.get_mut(name).ok_or(ErrorKind::NotFound)?;
        let bad_page = if file.bytes.len() > 4096 { 4096..8192 } else { 0..4096 };
        if file.read_errors > 0 && offset < bad_page.end && offset + length as u64 > bad_page.start {
            file.read_errors -= 1;
            return Err(ErrorKind::InvalidData.into());
        }
        let rest = file.bytes.get(offset as usize..).unwrap_or(&[]);
        Ok(rest[..length.min(rest.len())].to_vec())
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (used, offset, volume) = (self.used(), offset as usize, &mut *self.0.borrow_mut());
        volume.writes += 1;
        if volume.is_broken {
            return Err(ErrorKind::ReadOnlyFilesystem.into());
        }
        volume.count_call()?;
        let File { bytes: file, dirty, .. } = volume.files.entry(name.to_owned()).or_default();
        let longest =
            volume.capacity.map_or(usize::MAX, |capacity| file.len() + capacity.saturating_sub(used));
        let end = longest.min(offset + bytes.len());
        file.resize(file.len().max(end), 0);
        file[offset..end].copy_from_slice(&bytes[..end - offset]);
        dirty.push(offset..end);
        if end - offset < bytes.len() { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        let volume = &mut *self.0.borrow_mut();
        volume.syncs += 1;
        let result = volume.count_call();
        let file = volume.files.get_mut(name).ok_or(ErrorKind::NotFound)?;
        let dirty = std::mem::take(&mut file.dirty);
        result?;
        file.synced.resize(file.bytes.len(), 0);
        for range in dirty {
            let range = range.start.min(file.bytes.len())..range.end.min(file.bytes.len());
            file.synced[range.clone()].copy_from_slice(&file.bytes[range]);
        }
        Ok(())
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        self.0.borrow_mut().files.values_mut().for_each(|file| file.is_linked = true);
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let files = &mut self.0.borrow_mut().files;
        let mut file = files.remove(from).ok_or(ErrorKind::NotFound)?;
        file.is_linked |= files.contains_key(to);
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.0.borrow_mut().files.remove(name);
        Ok(())
    }
}
