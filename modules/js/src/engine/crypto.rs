//! The hashes and random bytes below `web/crypto.js`.

use hmac::digest::Digest;
use hmac::digest::block_api::BlockSizeUser;
use hmac::{KeyInit as _, Mac as _, SimpleHmac};
use sha1::Sha1;
use sha2::{Sha256, Sha384, Sha512};

/// The hash of `data`, or its HMAC if there is a key.
pub fn hash(algorithm: &str, data: &[u8], key: Option<&[u8]>) -> Result<Vec<u8>, String> {
    match algorithm {
        "SHA-1" => hash_with::<Sha1>(data, key),
        "SHA-256" => hash_with::<Sha256>(data, key),
        "SHA-384" => hash_with::<Sha384>(data, key),
        "SHA-512" => hash_with::<Sha512>(data, key),
        _ => Err(format!("unknown hash {algorithm}")),
    }
}

fn hash_with<D: Digest + BlockSizeUser>(data: &[u8], key: Option<&[u8]>) -> Result<Vec<u8>, String> {
    let Some(key) = key else { return Ok(D::digest(data).to_vec()) };
    let hmac = SimpleHmac::<D>::new_from_slice(key).map_err(|_| "invalid key length")?;
    Ok(hmac.chain_update(data).finalize().into_bytes().to_vec())
}

/// Bytes from the node's secure generator.
pub fn random(count: usize) -> Result<Vec<u8>, String> {
    let mut bytes = vec![0; count];
    getrandom::fill(&mut bytes).map_err(|_| "failed to read random bytes")?;
    Ok(bytes)
}
