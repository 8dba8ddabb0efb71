//! Where keys and certificates are kept: a private directory, or memory.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use sampan_util::file;
use sampan_util::kept;

use crate::authority::{Authority, is_issued_by};
use crate::{Identity, PkiError};

/// A place for named PEM texts.
pub(crate) enum PemStore {
    Directory(PathBuf),
    Memory(Mutex<BTreeMap<String, String>>),
}

impl PemStore {
    /// A directory, made (0700) if it does not exist, and made private if it does.
    pub(crate) fn directory(dir: &Path) -> Result<Self, PkiError> {
        let made = file::make_private_dir(dir)
            .and_then(|()| std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700)));
        match made {
            Err(error) if error.kind() == std::io::ErrorKind::ReadOnlyFilesystem && dir.is_dir() => {}
            made => made.map_err(|source| file_error(dir, source))?,
        }
        Ok(Self::Directory(dir.to_owned()))
    }

    /// A directory to read from, as it is.
    pub(crate) fn existing(dir: &Path) -> Self {
        Self::Directory(dir.to_owned())
    }

    pub(crate) fn memory() -> Self {
        Self::Memory(Mutex::default())
    }

    /// A text, if it is there and the medium returns it.
    pub(crate) fn read(&self, name: &str) -> Result<Option<String>, PkiError> {
        match self {
            Self::Memory(texts) => Ok(texts.lock().get(name).cloned()),
            Self::Directory(dir) => {
                let path = dir.join(name);
                let bytes = kept::read(&path).map_err(|source| file_error(&path, source))?;
                Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
            }
        }
    }

    /// A text that has a second copy; `None` if neither passes the check.
    pub(crate) fn read_intact(
        &self,
        name: &str,
        is_intact: fn(&str) -> bool,
    ) -> Result<Option<String>, PkiError> {
        let Self::Directory(dir) = self else { return self.read(name) };
        let path = dir.join(name);
        let check = |bytes: &[u8]| std::str::from_utf8(bytes).is_ok_and(is_intact);
        let bytes = kept::read_with_copy(&path, &check).map_err(|source| file_error(&path, source))?;
        Ok(bytes.filter(|bytes| check(bytes)).and_then(|bytes| String::from_utf8(bytes).ok()))
    }

    /// Makes a file and its second copy hold a text, as far as the disk allows.
    pub(crate) fn keep_with_copy(&self, name: &str, text: &str) {
        if let Self::Directory(dir) = self {
            kept::keep_with_copy(&dir.join(name), text.as_bytes());
        }
    }

    /// Writes a private text and its second copy.
    pub(crate) fn write_with_copy(&self, name: &str, text: &str) -> Result<(), PkiError> {
        self.write_private(name, text)?;
        self.keep_with_copy(name, text);
        Ok(())
    }

    /// Reports a file as damaged, and as made again.
    pub(crate) fn report_repair(&self, name: &str, why: &str) {
        if let Self::Directory(dir) = self {
            kept::repaired(&dir.join(name), why);
        }
    }

    /// The names and texts of a vault in memory.
    pub(crate) fn contents(&self) -> Vec<(String, String)> {
        match self {
            Self::Memory(texts) => texts.lock().clone().into_iter().collect(),
            Self::Directory(_) => Vec::new(),
        }
    }

    /// Writes a text that only its owner may read: the old text or the new one is there at any time.
    pub(crate) fn write_private(&self, name: &str, text: &str) -> Result<(), PkiError> {
        self.write(name, text, 0o600)
    }

    /// Writes a text without secrets, which a server can read even if root has written it for the server's user.
    pub(crate) fn write_public(&self, name: &str, text: &str) -> Result<(), PkiError> {
        self.write(name, text, 0o644)
    }

    /// The names in a directory that begin with a prefix.
    pub(crate) fn names(&self, prefix: &str) -> Vec<String> {
        let Self::Directory(dir) = self else { return Vec::new() };
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| name.starts_with(prefix)).collect()
    }

    /// Removes a text that does no harm if it stays.
    pub(crate) fn remove(&self, name: &str) {
        match self {
            Self::Memory(texts) => drop(texts.lock().remove(name)),
            Self::Directory(dir) => drop(std::fs::remove_file(dir.join(name))),
        }
    }

    fn write(&self, name: &str, text: &str, mode: u32) -> Result<(), PkiError> {
        match self {
            Self::Memory(texts) => {
                texts.lock().insert(name.to_owned(), text.to_owned());
                Ok(())
            }
            Self::Directory(dir) => {
                let path = dir.join(name);
                file::replace(&path, text.as_bytes(), mode).map_err(|source| file_error(&path, source))
            }
        }
    }

    /// Renames a file that cannot be used to `NAME.damaged`, if it exists, so that a new one can take its place.
    pub(crate) fn set_aside(&self, name: &str) -> Result<(), PkiError> {
        let Self::Directory(dir) = self else { return Ok(()) };
        let path = dir.join(name);
        // On a read-only disk, even the renaming of a missing file fails as read-only.
        if matches!(path.try_exists(), Ok(false)) {
            return Ok(());
        }
        let aside = path.with_added_extension("damaged");
        std::fs::rename(&path, aside).map_err(|source| file_error(&path, source))?;
        kept::repaired(&path, "neither it nor a copy can be used");
        Ok(())
    }

    /// A certificate with its key, if both are there.
    pub(crate) fn read_identity(&self, name: &str) -> Result<Option<Identity>, PkiError> {
        let certificate = self.read(&format!("{name}.crt"))?;
        let key = self.read(&format!("{name}.key"))?;
        Ok(certificate.zip(key).map(|(certificate_pem, key_pem)| Identity { certificate_pem, key_pem }))
    }

    /// A certificate with its key, if the authority has signed it. The caller issues another one otherwise.
    pub(crate) fn read_signed(
        &self,
        name: &str,
        authority: &Authority,
    ) -> Result<Option<Identity>, PkiError> {
        let Some(found) = self.read_identity(name)? else { return Ok(None) };
        if authority.signed(&found) {
            return Ok(Some(found));
        }
        if !crate::is_intact_key(&found.key_pem) {
            self.report_repair(&format!("{name}.key"), "it is not a valid key");
        } else if is_issued_by(&found.certificate_pem, authority.certificate_pem()).unwrap_or(true) {
            // That of a former CA is outdated, and not damaged.
            self.report_repair(&format!("{name}.crt"), "its signature or its key does not match");
        }
        Ok(None)
    }

    /// Writes a certificate and its key. A crash between the two leaves a pair that does not fit,
    /// which the next start notices and replaces.
    pub(crate) fn write_identity(&self, name: &str, identity: &Identity) -> Result<(), PkiError> {
        self.write_private(&format!("{name}.key"), &identity.key_pem)?;
        self.write_private(&format!("{name}.crt"), &identity.certificate_pem)
    }

    /// The same for a certificate that any start can issue again: a full, read-only or failing disk is no error.
    pub(crate) fn cache_identity(&self, name: &str, identity: &Identity) -> Result<(), PkiError> {
        use std::io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        match self.write_identity(name, identity) {
            Err(PkiError::File { path, source })
                if matches!(source.kind(), StorageFull | QuotaExceeded | ReadOnlyFilesystem)
                    || kept::is_media_error(&source) =>
            {
                tracing::warn!(path, error = %source, "a new certificate is kept in memory only");
                Ok(())
            }
            written => written,
        }
    }
}

fn file_error(path: &Path, source: std::io::Error) -> PkiError {
    PkiError::File { path: path.display().to_string(), source }
}
