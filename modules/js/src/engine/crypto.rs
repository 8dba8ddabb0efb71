//! The primitives below `web/crypto.js`, which keeps the keys and checks their usages.

use aes_gcm::AesGcm;
use aes_gcm::aead::consts::{U12, U16};
use aes_gcm::aead::{Aead, Nonce, Payload};
use aes_gcm::aes::{Aes128, Aes256};
use hmac::digest::Digest;
use hmac::{EagerHash, Hmac, KeyInit, Mac as _};
use p256::ecdsa::signature::hazmat::{PrehashSigner as _, PrehashVerifier as _};
use rsa::{BoxedUint, Pkcs1v15Sign, Pss, PublicKey};
use sha1::Sha1;
use sha2::{Sha256, Sha384, Sha512};

use super::{Arguments, Plain};

/// The most random bytes of one call, as in browsers.
const MAX_RANDOM_BYTES: i64 = 65_536;

/// Evaluates an expression with the type of the hash that has this name.
macro_rules! with_hash {
    ($name:expr, $Hash:ident => $body:expr) => {
        with_hash!($name, $Hash => $body, "SHA-1": Sha1, "SHA-256": Sha256, "SHA-384": Sha384, "SHA-512": Sha512)
    };
    ($name:expr, $Hash:ident => $body:expr, $($known:literal: $type:ty),*) => {
        match $name.as_str() {
            $($known => {
                type $Hash = $type;
                $body
            })*
            other => return Err(format!("unknown hash {other}")),
        }
    };
}

/// One operation of ECDSA with a curve's crate. An invalid key gives no value.
macro_rules! ecdsa {
    ($curve:ident, $operation:expr, $key:expr, $arguments:expr) => {{
        use $curve::ecdsa::{Signature, SigningKey, VerifyingKey};
        let point = |key: &VerifyingKey| Plain::Bytes(key.to_sec1_point(false).as_bytes().to_vec());
        match $operation {
            "check" => VerifyingKey::from_sec1_bytes($key).ok().map(|key| point(&key)),
            "public" => SigningKey::from_slice($key).ok().map(|key| point(key.verifying_key())),
            "sign" => {
                let digest = $arguments.bytes()?;
                let signature = SigningKey::from_slice($key).and_then(|key| key.sign_prehash(&digest));
                signature.ok().map(|signature: Signature| Plain::Bytes(signature.to_bytes().to_vec()))
            }
            _ => {
                let digest = $arguments.bytes()?;
                let signature = Signature::from_slice(&$arguments.bytes()?);
                let verified = VerifyingKey::from_sec1_bytes($key)
                    .and_then(|key| key.verify_prehash(&digest, &signature?));
                Some(Plain::flag(verified.is_ok()))
            }
        }
    }};
}

pub fn run(mut arguments: Arguments) -> Result<Plain, String> {
    match arguments.text()?.as_str() {
        "random" => {
            let mut bytes = vec![0; arguments.integer()?.clamp(0, MAX_RANDOM_BYTES) as usize];
            getrandom::fill(&mut bytes).map_err(|_| "failed to read random bytes")?;
            Ok(Plain::Bytes(bytes))
        }
        "digest" => {
            with_hash!(arguments.text()?, Hash => Ok(Plain::Bytes(Hash::digest(arguments.bytes()?).to_vec())))
        }
        "hmac" => with_hash!(arguments.text()?, Hash => iterate::<Hash>(arguments)),
        "aes" => aes_gcm(arguments),
        "ecdsa" => {
            let curve = arguments.text()?;
            let operation = arguments.text()?;
            let key = arguments.bytes()?;
            let result = match curve.as_str() {
                "P-256" => ecdsa!(p256, operation.as_str(), &key, arguments),
                _ => ecdsa!(p384, operation.as_str(), &key, arguments),
            };
            Ok(result.unwrap_or_default())
        }
        _ => verify_rsa(arguments),
    }
}

/// Applies an HMAC so many times, first to the data and then to its last result. Returns that, and the XOR of all results. With one
/// round it is an HMAC, and with more a part of PBKDF2, which the script spreads over several turns of the event loop.
fn iterate<D: EagerHash>(mut arguments: Arguments) -> Result<Plain, String> {
    let hmac = Hmac::<D>::new_from_slice(&arguments.bytes()?).map_err(|_| "invalid key length")?;
    let mut last = hmac.clone().chain_update(arguments.bytes()?).finalize().into_bytes();
    let mut sum = last.clone();
    for _ in 1..arguments.integer()? {
        last = hmac.clone().chain_update(&last).finalize().into_bytes();
        sum.iter_mut().zip(&last).for_each(|(sum, byte)| *sum ^= byte);
    }
    Ok(Plain::List(vec![Plain::Bytes(last.to_vec()), Plain::Bytes(sum.to_vec())]))
}

/// Gives no value if the data is not authentic.
fn aes_gcm(mut arguments: Arguments) -> Result<Plain, String> {
    let encrypts = arguments.text()? == "encrypt";
    let key = arguments.bytes()?;
    let nonce = arguments.bytes()?;
    let aad = arguments.bytes()?;
    let payload = Payload { msg: &arguments.bytes()?, aad: &aad };
    let apply = match (key.len(), nonce.len()) {
        (16, 12) => apply_cipher::<AesGcm<Aes128, U12>>,
        (16, _) => apply_cipher::<AesGcm<Aes128, U16>>,
        (_, 12) => apply_cipher::<AesGcm<Aes256, U12>>,
        _ => apply_cipher::<AesGcm<Aes256, U16>>,
    };
    Ok(apply(&key, &nonce, payload, encrypts).map_or(Plain::Undefined, Plain::Bytes))
}

fn apply_cipher<C: Aead + KeyInit>(
    key: &[u8],
    nonce: &[u8],
    payload: Payload<'_, '_>,
    encrypts: bool,
) -> Option<Vec<u8>> {
    let cipher = C::new_from_slice(key).ok()?;
    let nonce = Nonce::<C>::try_from(nonce).ok()?;
    if encrypts { cipher.encrypt(&nonce, payload).ok() } else { cipher.decrypt(&nonce, payload).ok() }
}

/// Gives no value if the key is invalid. A signature of PSS comes with the length of its salt.
fn verify_rsa(mut arguments: Arguments) -> Result<Plain, String> {
    let modulus = BoxedUint::from_be_slice_vartime(&arguments.bytes()?);
    let exponent = BoxedUint::from_be_slice_vartime(&arguments.bytes()?);
    let Ok(key) = PublicKey::new(modulus, exponent) else { return Ok(Plain::Undefined) };
    let hash = arguments.text()?;
    let digest = arguments.bytes()?;
    let signature = arguments.bytes()?;
    let verified = match arguments.optional(Arguments::integer)? {
        Some(salt) => {
            with_hash!(hash, Hash => key.verify(Pss::<Hash>::new_with_salt(salt.clamp(0, 1024) as usize), &digest, &signature))
        }
        None => key.verify(with_hash!(hash, Hash => Pkcs1v15Sign::new::<Hash>()), &digest, &signature),
    };
    Ok(Plain::flag(verified.is_ok()))
}
