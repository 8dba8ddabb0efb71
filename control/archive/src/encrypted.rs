//! Encrypts a stream of any length with a key that is too strong to be guessed.
//!
//! A stream is a random nonce, followed by chunks of XChaCha20-Poly1305 in the STREAM construction. Only the last chunk is
//! shorter than the others, so a reader notices any change, and also a missing end.

use std::io::{self, Read, Write};
use std::path::Path;

use aead_stream::{DecryptorBE32, EncryptorBE32};
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305};
use sampan_util::file::{self, AtomicFile, Durability, Mode};
use sampan_util::{bounded, kept};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The bytes of plain text in a chunk.
const CHUNK: usize = 64 << 10;
/// What encryption adds to a chunk.
const TAG: usize = 16;
/// XChaCha20's 24 bytes, less the counter and the end mark of STREAM.
const NONCE: usize = 19;

/// The key of a stream.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key([u8; 32]);

impl Key {
    /// The key for a purpose, from a secret that is random.
    #[must_use]
    pub fn derive(secret: &[u8], purpose: &str) -> Self {
        Self(Sha256::new().chain_update(Sha256::digest(secret)).chain_update(purpose).finalize().into())
    }

    /// The key in a file.
    ///
    /// # Errors
    /// When the file is missing or cannot be read.
    pub fn read(path: &Path) -> io::Result<Self> {
        let secret = kept::read(path)?.ok_or(io::ErrorKind::NotFound)?;
        Ok(Self::derive(&secret, "file"))
    }

    /// The key in a file, which is created if it is missing or the medium has lost it. Processes that do this at the same time get the same key.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn read_or_create(path: &Path) -> io::Result<Self> {
        if path.exists() && kept::read(path)?.is_none() {
            std::fs::remove_file(path)?;
        }
        if !path.exists() {
            let new = AtomicFile::create_in(file::parent(path), path, Mode::PRIVATE)?;
            new.file().write_all(&random::<32>()?)?;
            match new.commit_new(Durability::Full) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        Self::read(path)
    }

    /// Its bytes.
    #[must_use]
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new(&self.0.into())
    }
}

fn random<const LENGTH: usize>() -> io::Result<[u8; LENGTH]> {
    let mut bytes = [0; LENGTH];
    getrandom::fill(&mut bytes)
        .map_err(|error| io::Error::other(format!("failed to read random bytes: {error}")))?;
    Ok(bytes)
}

/// Encrypts what is written to it. The stream is incomplete until [`Self::finish`].
pub struct Writer<W> {
    to: W,
    encryptor: EncryptorBE32<XChaCha20Poly1305>,
    chunk: Vec<u8>,
}

impl<W: Write> Writer<W> {
    /// Begins a stream.
    ///
    /// # Errors
    /// Those of `to`, and of the source of random bytes.
    pub fn new(key: &Key, mut to: W) -> io::Result<Self> {
        let nonce = random::<NONCE>()?;
        to.write_all(&nonce)?;
        Ok(Self { to, encryptor: EncryptorBE32::from_aead(key.cipher(), &nonce.into()), chunk: Vec::new() })
    }

    /// Writes the last chunk.
    ///
    /// # Errors
    /// Those of the inner writer.
    pub fn finish(mut self) -> io::Result<()> {
        self.encryptor.encrypt_last_in_place(&[], &mut self.chunk).map_err(|_| too_long())?;
        self.to.write_all(&self.chunk)?;
        self.to.flush()
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (taken, _) = bytes.split_at(bytes.len().min(CHUNK - self.chunk.len()));
        self.chunk.extend_from_slice(taken);
        if self.chunk.len() == CHUNK {
            self.encryptor.encrypt_next_in_place(&[], &mut self.chunk).map_err(|_| too_long())?;
            let written = self.to.write_all(&self.chunk);
            self.chunk.clear();
            written?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Decrypts a stream. It reports the end only if all of the stream was intact.
pub struct Reader<R> {
    from: R,
    /// `None` after the last chunk.
    decryptor: Option<DecryptorBE32<XChaCha20Poly1305>>,
    chunk: io::Cursor<Vec<u8>>,
}

impl<R: Read> Reader<R> {
    /// Begins to read a stream.
    ///
    /// # Errors
    /// Those of `from`.
    pub fn new(key: &Key, mut from: R) -> io::Result<Self> {
        let mut nonce = [0; NONCE];
        from.read_exact(&mut nonce)?;
        let decryptor = Some(DecryptorBE32::from_aead(key.cipher(), &nonce.into()));
        Ok(Self { from, decryptor, chunk: io::Cursor::default() })
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        const FULL: u64 = (CHUNK + TAG) as u64;
        if self.chunk.position() == self.chunk.get_ref().len() as u64
            && let Some(mut decryptor) = self.decryptor.take()
        {
            let mut chunk = bounded::read_to_end((&mut self.from).take(FULL), FULL)?;
            if chunk.len() as u64 == FULL {
                decryptor.decrypt_next_in_place(&[], &mut chunk).map_err(|_| damaged())?;
                self.decryptor = Some(decryptor);
            } else {
                decryptor.decrypt_last_in_place(&[], &mut chunk).map_err(|_| damaged())?;
            }
            self.chunk = io::Cursor::new(chunk);
        }
        self.chunk.read(buffer)
    }
}

fn too_long() -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, "the stream is too long to be encrypted")
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it is damaged")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decrypt(key: &Key, stream: &[u8]) -> io::Result<Vec<u8>> {
        bounded::read_to_end(Reader::new(key, stream)?, 1 << 20)
    }

    #[test]
    fn only_a_whole_stream_is_read_and_only_with_its_key() {
        let key = Key::derive(b"secret", "test");
        for length in [0, 1, CHUNK - 1, CHUNK, 2 * CHUNK + 1] {
            let (plain, mut stream) = (vec![b'x'; length], Vec::new());
            let mut writer = Writer::new(&key, &mut stream).unwrap();
            writer.write_all(&plain).unwrap();
            writer.finish().unwrap();
            assert!(decrypt(&key, &stream).unwrap() == plain);
            assert!(!stream.windows(8).any(|bytes| bytes == b"xxxxxxxx"));
            assert!(decrypt(&Key::derive(b"secret", "other"), &stream).is_err());
            let without_last_chunk = stream.len() - TAG - length % CHUNK;
            for end in [without_last_chunk, stream.len() - 1] {
                assert!(decrypt(&key, &stream[..end]).is_err(), "{end} of {length} bytes");
            }
        }
    }
}
