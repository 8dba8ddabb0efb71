//! The algorithms of the security policies, as part 7 of the standard names them. RustCrypto implements them.

use aes::cipher::{BlockModeDecrypt, BlockModeEncrypt, KeyIvInit, inout::InOutBuf};
use aes::{Aes128, Aes256};
use hmac::{Hmac, KeyInit, Mac};
use rsa::traits::PublicKeyParts as _;
use rsa::{PrivateKey, PublicKey};
use sha1::Sha1;
use sha2::Sha256;

use super::{Error, Result};

const URI_PREFIX: &str = "http://opcfoundation.org/UA/SecurityPolicy#";
pub(super) const BLOCK_BYTES: usize = 16;

/// The policies that sign, from the weakest to the strongest. `None` stands for the policy of that name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Policy {
    Basic128Rsa15,
    Basic256,
    Aes128Sha256RsaOaep,
    Basic256Sha256,
    Aes256Sha256RsaPss,
}

/// All policies by the ends of their URIs.
pub const POLICIES: [(&str, Option<Policy>); 6] = [
    ("None", None),
    ("Basic128Rsa15", Some(Policy::Basic128Rsa15)),
    ("Basic256", Some(Policy::Basic256)),
    ("Basic256Sha256", Some(Policy::Basic256Sha256)),
    ("Aes128_Sha256_RsaOaep", Some(Policy::Aes128Sha256RsaOaep)),
    ("Aes256_Sha256_RsaPss", Some(Policy::Aes256Sha256RsaPss)),
];

/// The keys for the messages of one direction.
pub(super) struct Keys {
    policy: Policy,
    signing: Vec<u8>,
    encrypting: Vec<u8>,
    vector: Vec<u8>,
}

pub(super) fn name(policy: Option<Policy>) -> &'static str {
    POLICIES.iter().find(|(_, known)| *known == policy).map_or("", |(name, _)| name)
}

pub(super) fn uri(policy: Option<Policy>) -> String {
    format!("{URI_PREFIX}{}", name(policy))
}

/// The policy with this URI, if it is supported.
pub(super) fn from_uri(uri: &str) -> Option<Option<Policy>> {
    let name = uri.strip_prefix(URI_PREFIX)?;
    POLICIES.iter().find(|(known, _)| *known == name).map(|(_, policy)| *policy)
}

pub(super) fn random(length: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::Broken(format!("failed to read random bytes: {error}")))?;
    Ok(bytes)
}

pub(super) fn check_failed() -> Error {
    Error::Broken("a message of the server has failed the security checks".into())
}

impl Policy {
    pub(super) fn is_deprecated(self) -> bool {
        self <= Self::Basic256
    }

    pub(super) fn nonce_bytes(self) -> usize {
        if self == Self::Basic128Rsa15 { 16 } else { 32 }
    }

    pub(super) fn signature_uri(self) -> &'static str {
        match self {
            Self::Basic128Rsa15 | Self::Basic256 => "http://www.w3.org/2000/09/xmldsig#rsa-sha1",
            Self::Aes256Sha256RsaPss => "http://opcfoundation.org/UA/security/rsa-pss-sha2-256",
            _ => "http://www.w3.org/2001/04/xmldsig-more#rsa-sha256",
        }
    }

    pub(super) fn encryption_uri(self) -> &'static str {
        match self {
            Self::Basic128Rsa15 => "http://www.w3.org/2001/04/xmlenc#rsa-1_5",
            Self::Aes256Sha256RsaPss => "http://opcfoundation.org/UA/security/rsa-oaep-sha2-256",
            _ => "http://www.w3.org/2001/04/xmlenc#rsa-oaep",
        }
    }

    pub(super) fn sign(self, key: &PrivateKey, data: &[u8]) -> Result<Vec<u8>> {
        let signature = match self {
            Self::Basic128Rsa15 | Self::Basic256 => key.pkcs1v15_sign::<Sha1>(data),
            Self::Aes256Sha256RsaPss => key.pss_sign::<Sha256>(data),
            _ => key.pkcs1v15_sign::<Sha256>(data),
        };
        signature.map_err(|error| Error::Broken(format!("failed to sign: {error}")))
    }

    pub(super) fn verify(self, key: &PublicKey, data: &[u8], signature: &[u8]) -> Result<()> {
        let verified = match self {
            Self::Basic128Rsa15 | Self::Basic256 => key.pkcs1v15_verify::<Sha1>(data, signature),
            Self::Aes256Sha256RsaPss => key.pss_verify::<Sha256>(data, signature),
            _ => key.pkcs1v15_verify::<Sha256>(data, signature),
        };
        verified.map_err(|_| check_failed())
    }

    /// How many bytes are encrypted into one block of the key's size.
    pub(super) fn plain_block_bytes(self, key: &PublicKey) -> usize {
        let padding = match self {
            Self::Basic128Rsa15 => 11,
            Self::Aes256Sha256RsaPss => 66,
            _ => 42,
        };
        key.size().saturating_sub(padding).max(1)
    }

    pub(super) fn encrypt(self, key: &PublicKey, data: &[u8]) -> Result<Vec<u8>> {
        let mut encrypted = Vec::new();
        for block in data.chunks(self.plain_block_bytes(key)) {
            let block = match self {
                Self::Basic128Rsa15 => key.pkcs1v15_encrypt(block),
                Self::Aes256Sha256RsaPss => key.oaep_encrypt::<Sha256>(block),
                _ => key.oaep_encrypt::<Sha1>(block),
            };
            encrypted.extend(block.map_err(|error| Error::Broken(format!("failed to encrypt: {error}")))?);
        }
        Ok(encrypted)
    }

    /// A block with invalid padding gives random bytes, which then fail the check of the signature. If it ended the work,
    /// the time taken would be the oracle of Bleichenbacher's attack on the private key.
    pub(super) fn decrypt(self, key: &PrivateKey, data: &[u8]) -> Result<Vec<u8>> {
        let substitute = random(self.plain_block_bytes(&key.to_public_key()))?;
        let mut plain = Vec::new();
        for block in data.chunks(key.size()) {
            let block = match self {
                Self::Basic128Rsa15 => key.pkcs1v15_decrypt(block),
                Self::Aes256Sha256RsaPss => key.oaep_decrypt::<Sha256>(block),
                _ => key.oaep_decrypt::<Sha1>(block),
            };
            plain.extend(block.as_deref().unwrap_or(&substitute));
        }
        Ok(plain)
    }

    /// The keys of the side whose nonce is `seed`, by TLS's function P_hash.
    pub(super) fn derive_keys(self, secret: &[u8], seed: &[u8]) -> Result<Keys> {
        let (signing_bytes, encrypting_bytes) = match self {
            Self::Basic128Rsa15 => (16, 16),
            Self::Basic256 => (24, 32),
            Self::Aes128Sha256RsaOaep => (32, 16),
            Self::Basic256Sha256 | Self::Aes256Sha256RsaPss => (32, 32),
        };
        let total = signing_bytes + encrypting_bytes + BLOCK_BYTES;
        let mut bytes = Vec::new();
        let mut link = seed.to_vec();
        while bytes.len() < total {
            link = self.hmac(secret, &link)?;
            bytes.extend(self.hmac(secret, &[&link, seed].concat())?);
        }
        bytes.truncate(total);
        let vector = bytes.split_off(signing_bytes + encrypting_bytes);
        let encrypting = bytes.split_off(signing_bytes);
        Ok(Keys { policy: self, signing: bytes, encrypting, vector })
    }

    fn hmac(self, key: &[u8], data: &[u8]) -> Result<Vec<u8>> {
        if self.is_deprecated() {
            Ok(mac::<Hmac<Sha1>>(key, data)?.finalize().into_bytes().to_vec())
        } else {
            Ok(mac::<Hmac<Sha256>>(key, data)?.finalize().into_bytes().to_vec())
        }
    }
}

impl Keys {
    pub fn signature_bytes(&self) -> usize {
        if self.policy.is_deprecated() { 20 } else { 32 }
    }

    pub fn sign(&self, data: &[u8]) -> Result<Vec<u8>> {
        self.policy.hmac(&self.signing, data)
    }

    /// Compares in constant time.
    pub fn verify(&self, data: &[u8], signature: &[u8]) -> Result<()> {
        let verified = if self.policy.is_deprecated() {
            mac::<Hmac<Sha1>>(&self.signing, data)?.verify_slice(signature)
        } else {
            mac::<Hmac<Sha256>>(&self.signing, data)?.verify_slice(signature)
        };
        verified.map_err(|_| check_failed())
    }

    pub fn encrypt(&self, data: &mut [u8]) -> Result<()> {
        match self.encrypting.len() {
            16 => self.encrypt_with::<cbc::Encryptor<Aes128>>(data),
            _ => self.encrypt_with::<cbc::Encryptor<Aes256>>(data),
        }
    }

    pub fn decrypt(&self, data: &mut [u8]) -> Result<()> {
        match self.encrypting.len() {
            16 => self.decrypt_with::<cbc::Decryptor<Aes128>>(data),
            _ => self.decrypt_with::<cbc::Decryptor<Aes256>>(data),
        }
    }

    fn encrypt_with<C: KeyIvInit + BlockModeEncrypt>(&self, data: &mut [u8]) -> Result<()> {
        let mut cipher = self.cipher::<C>(data)?;
        cipher.encrypt_blocks_inout(InOutBuf::from(data).into_chunks().0);
        Ok(())
    }

    fn decrypt_with<C: KeyIvInit + BlockModeDecrypt>(&self, data: &mut [u8]) -> Result<()> {
        let mut cipher = self.cipher::<C>(data)?;
        cipher.decrypt_blocks_inout(InOutBuf::from(data).into_chunks().0);
        Ok(())
    }

    fn cipher<C: KeyIvInit>(&self, data: &[u8]) -> Result<C> {
        if !data.len().is_multiple_of(BLOCK_BYTES) {
            return Err(check_failed());
        }
        C::new_from_slices(&self.encrypting, &self.vector).map_err(|_| check_failed())
    }
}

fn mac<M: KeyInit + Mac>(key: &[u8], data: &[u8]) -> Result<M> {
    Ok(M::new_from_slice(key).map_err(|_| check_failed())?.chain_update(data))
}
