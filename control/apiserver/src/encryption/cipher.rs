//! The ciphers of Kubernetes' providers. Each writes a random nonce, followed by the ciphertext.

use aes_gcm::AesGcm;
use aes_gcm::aead::consts::U12;
use aes_gcm::aead::{Aead, KeyInit, Nonce, Payload};
use aes_gcm::aes::{Aes128, Aes192, Aes256};
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockCipherEncrypt, BlockModeDecrypt, BlockModeEncrypt, InnerIvInit};
use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::{Aead as _, KeyInit as _};
use rand::Rng;

/// A cipher with its key. `storage_key` is the value's key in the store.
pub(super) trait Cipher: Send + Sync {
    fn encrypt(&self, storage_key: &[u8], plain: &[u8]) -> Option<Vec<u8>>;
    /// `None` if the value is damaged or was encrypted with another key.
    fn decrypt(&self, storage_key: &[u8], encrypted: &[u8]) -> Option<Vec<u8>>;
}

/// The cipher of a provider; `None` if the provider takes no key of this length.
pub(super) fn new(provider: &str, key: &[u8]) -> Option<Box<dyn Cipher>> {
    Some(match (provider, key.len()) {
        ("aescbc", 16) => Box::new(Cbc(Aes128::new_from_slice(key).ok()?)),
        ("aescbc", 24) => Box::new(Cbc(Aes192::new_from_slice(key).ok()?)),
        ("aescbc", 32) => Box::new(Cbc(Aes256::new_from_slice(key).ok()?)),
        ("aesgcm", 16) => Box::new(Authenticated(AesGcm::<Aes128, U12>::new_from_slice(key).ok()?)),
        ("aesgcm", 24) => Box::new(Authenticated(AesGcm::<Aes192, U12>::new_from_slice(key).ok()?)),
        ("aesgcm", 32) => Box::new(Authenticated(AesGcm::<Aes256, U12>::new_from_slice(key).ok()?)),
        ("secretbox", 32) => Box::new(SecretBox(XSalsa20Poly1305::new_from_slice(key).ok()?)),
        _ => return None,
    })
}

/// The size of an AES block.
const BLOCK: usize = 16;

/// CBC with the padding of PKCS #7.
struct Cbc<C>(C);

impl<C: BlockCipherEncrypt + BlockCipherDecrypt + Clone + Send + Sync> Cipher for Cbc<C> {
    fn encrypt(&self, _: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let nonce: [u8; BLOCK] = rand::random();
        let cipher = cbc::Encryptor::inner_iv_slice_init(self.0.clone(), &nonce).ok()?;
        Some([nonce.as_slice(), &cipher.encrypt_padded_vec::<Pkcs7>(plain)].concat())
    }

    fn decrypt(&self, _: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let (nonce, text) = encrypted.split_first_chunk::<BLOCK>()?;
        let cipher = cbc::Decryptor::inner_iv_slice_init(self.0.clone(), nonce).ok()?;
        let plain = cipher.decrypt_padded_vec::<Pkcs7>(text).ok()?;
        // One wrong key in 256 gives valid padding. Stored objects are text, and what a wrong key gives is not.
        std::str::from_utf8(&plain).is_ok().then_some(plain)
    }
}

/// A cipher that detects changes, also of the value's storage key.
struct Authenticated<A>(A);

impl<A: Aead + Send + Sync> Cipher for Authenticated<A> {
    fn encrypt(&self, storage_key: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = Nonce::<A>::default();
        rand::rng().fill_bytes(&mut nonce);
        let text = self.0.encrypt(&nonce, Payload { msg: plain, aad: storage_key }).ok()?;
        Some([&*nonce, &text].concat())
    }

    fn decrypt(&self, storage_key: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let (nonce, text) = encrypted.split_at_checked(size_of::<Nonce<A>>())?;
        self.0.decrypt(nonce.try_into().ok()?, Payload { msg: text, aad: storage_key }).ok()
    }
}

/// NaCl's secret box, which cannot authenticate the storage key.
struct SecretBox(XSalsa20Poly1305);

impl Cipher for SecretBox {
    fn encrypt(&self, _: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let nonce: [u8; XSalsa20Poly1305::NONCE_SIZE] = rand::random();
        Some([nonce.as_slice(), &self.0.encrypt(&nonce.into(), plain).ok()?].concat())
    }

    fn decrypt(&self, _: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let (nonce, text) = encrypted.split_first_chunk::<{ XSalsa20Poly1305::NONCE_SIZE }>()?;
        self.0.decrypt(nonce.into(), text).ok()
    }
}
