//! The ciphers of Kubernetes' providers. Each writes a random nonce, followed by the ciphertext.

use aes_gcm::AesGcm;
use aes_gcm::aead::consts::U12;
use aes_gcm::aead::{Aead, KeyInit, Nonce, Payload};
use aes_gcm::aes::{Aes128, Aes192, Aes256};
use cbc::cipher::{BlockCipher, BlockDecryptMut, BlockEncryptMut, InnerIvInit};
use crypto_secretbox::XSalsa20Poly1305;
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
        ("secretbox", 32) => Box::new(SecretBox(Authenticated(XSalsa20Poly1305::new_from_slice(key).ok()?))),
        _ => return None,
    })
}

/// The size of an AES block.
const BLOCK: usize = 16;

/// CBC with the padding of PKCS #7.
struct Cbc<C>(C);

impl<C: BlockCipher + BlockEncryptMut + BlockDecryptMut + Clone + Send + Sync> Cipher for Cbc<C> {
    fn encrypt(&self, _: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let nonce: [u8; BLOCK] = rand::random();
        let mut cipher = cbc::Encryptor::inner_iv_slice_init(self.0.clone(), &nonce).ok()?;
        let padding = BLOCK - plain.len() % BLOCK;
        let mut out = [nonce.as_slice(), plain, &vec![u8::try_from(padding).ok()?; padding]].concat();
        out.chunks_exact_mut(BLOCK).skip(1).for_each(|block| cipher.encrypt_block_mut(block.into()));
        Some(out)
    }

    fn decrypt(&self, _: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let (nonce, text) = encrypted.split_first_chunk::<BLOCK>()?;
        let mut cipher = cbc::Decryptor::inner_iv_slice_init(self.0.clone(), nonce).ok()?;
        let mut padded = text.len().is_multiple_of(BLOCK).then(|| text.to_vec())?;
        padded.chunks_exact_mut(BLOCK).for_each(|block| cipher.decrypt_block_mut(block.into()));
        let padding = *padded.last().filter(|length| (1..=BLOCK).contains(&usize::from(**length)))?;
        let plain = padded.strip_suffix(vec![padding; padding.into()].as_slice())?;
        // One wrong key in 256 gives valid padding. Stored objects are text, and what a wrong key gives is not.
        std::str::from_utf8(plain).is_ok().then(|| plain.to_vec())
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
        self.0.decrypt(nonce.into(), Payload { msg: text, aad: storage_key }).ok()
    }
}

/// NaCl's secret box, which cannot authenticate the storage key.
struct SecretBox(Authenticated<XSalsa20Poly1305>);

impl Cipher for SecretBox {
    fn encrypt(&self, _: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        self.0.encrypt(&[], plain)
    }

    fn decrypt(&self, _: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        self.0.decrypt(&[], encrypted)
    }
}
