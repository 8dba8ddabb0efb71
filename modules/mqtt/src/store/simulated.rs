//! A disk for tests, which can be full and can lose what was not synced.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::rc::Rc;

use super::Disk;

#[derive(Clone, Default)]
pub struct Simulated(pub Rc<RefCell<Volume>>);

#[derive(Default)]
pub struct Volume {
    pub files: BTreeMap<String, File>,
    pub capacity: Option<usize>,
    pub is_broken: bool,
    pub writes: usize,
    pub syncs: usize,
}

#[derive(Default)]
pub struct File {
    pub bytes: Vec<u8>,
    synced: Vec<u8>,
    is_linked: bool,
}

impl Simulated {
    pub fn cut_power(&self) {
        let files = &mut self.0.borrow_mut().files;
        files.retain(|_, file| file.is_linked);
        files.values_mut().for_each(|file| file.bytes = file.synced.clone());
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
        let volume = self.0.borrow();
        let rest =
            volume.files.get(name).ok_or(ErrorKind::NotFound)?.bytes.get(offset as usize..).unwrap_or(&[]);
        Ok(rest[..length.min(rest.len())].to_vec())
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (used, offset, volume) = (self.used(), offset as usize, &mut *self.0.borrow_mut());
        volume.writes += 1;
        if volume.is_broken {
            return Err(ErrorKind::ReadOnlyFilesystem.into());
        }
        let file = &mut volume.files.entry(name.to_owned()).or_default().bytes;
        let longest =
            volume.capacity.map_or(usize::MAX, |capacity| file.len() + capacity.saturating_sub(used));
        let end = longest.min(offset + bytes.len());
        file.resize(file.len().max(end), 0);
        file[offset..end].copy_from_slice(&bytes[..end - offset]);
        if end - offset < bytes.len() { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        let volume = &mut *self.0.borrow_mut();
        volume.syncs += 1;
        let file = volume.files.get_mut(name).ok_or(ErrorKind::NotFound)?;
        file.synced.clone_from(&file.bytes);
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
