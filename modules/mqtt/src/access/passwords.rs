//! The password files that `mosquitto_passwd` writes: salted SHA-512 (`$6$`), and PBKDF2 with SHA-512 (`$7$`).

use std::collections::BTreeMap;
use std::path::Path;

use base64ct::{Base64, Encoding as _};
use sha2::{Digest as _, Sha512};
use subtle::ConstantTimeEq as _;

use crate::text;

/// A login holds up all other clients while its password is hashed.
const MAX_ITERATIONS: u32 = 100_000;

#[derive(PartialEq)]
pub struct Passwords(BTreeMap<String, Hash>);

#[derive(PartialEq)]
struct Hash {
    /// `None` for a single SHA-512.
    iterations: Option<u32>,
    salt: Vec<u8>,
    value: [u8; 64],
}

impl Passwords {
    /// The valid entries, and a warning for each other line. The warnings never contain a line's content.
    pub fn parse(content: &str) -> (Self, Vec<String>) {
        let (mut all, mut skipped) = (BTreeMap::new(), Vec::new());
        for (number, line) in text::lines(content) {
            if let Err(why) = text::check(line) {
                skipped.push(format!("{number}: this user cannot log in: {why}"));
                continue;
            }
            match line.split_once(':').and_then(|(user, hash)| Some((user.trim(), Hash::parse(hash.trim())?))) {
                Some((user, hash)) => _ = all.entry(user.to_owned()).or_insert(hash),
                None if line.contains("$argon2") => skipped.push(format!(
                    "{number}: this user cannot log in: Argon2 is not supported: set the password again with \
                     `mosquitto_passwd -H sha512-pbkdf2`"
                )),
                None => skipped.push(format!(
                    "{number}: this user cannot log in: expected USER:HASH from `mosquitto_passwd -H sha512-pbkdf2`, \
                     with at most {MAX_ITERATIONS} iterations"
                )),
            }
        }
        (Self(all), skipped)
    }

    /// As [`Passwords::parse`], but refuses what is no password file at all. A file with a bad entry is taken, because
    /// the edit may also revoke a password.
    pub fn check(file: &Path, content: &str) -> Result<(Self, Vec<String>), String> {
        // In UTF-16 without a byte order mark, a zero follows each colon.
        let is_entry =
            |line: &str| line.split_once(':').is_some_and(|(_, hash)| !hash.starts_with(text::INVALID));
        match text::lines(content).next() {
            Some((number, first)) if !text::lines(content).any(|(_, line)| is_entry(line)) => {
                let why = text::check(first).err();
                let why = why.as_deref().unwrap_or("expected USER:HASH from `mosquitto_passwd`");
                Err(format!("{}:{number}: {why}", file.display()))
            }
            _ => Ok(Self::parse(content)),
        }
    }

    pub fn single(user: &str, password: &str) -> Self {
        let hash = Hash { iterations: None, salt: Vec::new(), value: Sha512::digest(password).into() };
        Self([(user.to_owned(), hash)].into())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn verify(&self, user: &str, password: &[u8]) -> bool {
        // An unknown user takes as long as a known one.
        let known = self.0.get(user);
        known.or(self.0.values().next()).is_some_and(|hash| std::hint::black_box(hash.verify(password)))
            && known.is_some()
    }

    pub fn version(&self, user: &str) -> Option<u32> {
        Some(crc32fast::hash(&self.0.get(user)?.value))
    }
}

impl Hash {
    fn parse(text: &str) -> Option<Self> {
        let (iterations, salt, value) = match text.split('$').collect::<Vec<_>>().as_slice() {
            ["", "6", salt, value] => (None, *salt, *value),
            ["", "7", count, salt, value] => (
                Some(count.parse().ok().filter(|count| (1..=MAX_ITERATIONS).contains(count))?),
                *salt,
                *value,
            ),
            _ => return None,
        };
        let value = Base64::decode_vec(value).ok()?.try_into().ok()?;
        Some(Self { iterations, salt: Base64::decode_vec(salt).ok()?, value })
    }

    fn verify(&self, password: &[u8]) -> bool {
        let value: [u8; 64] = match self.iterations {
            Some(count) => pbkdf2::pbkdf2_hmac_array::<Sha512, 64>(password, &self.salt, count),
            None => Sha512::new().chain_update(password).chain_update(&self.salt).finalize().into(),
        };
        value.ct_eq(&self.value).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_hashes_of_mosquitto_passwd_are_verified_and_plain_text_is_not() {
        let (passwords, skipped) = Passwords::parse(include_str!("../../tests/passwords.txt"));
        for (user, password, is_valid) in [
            ("new", "secret", true),
            ("old", "other", true),
            ("new", "other", false),
            ("old", "", false),
            ("nobody", "secret", false),
            ("plain", "text", false),
        ] {
            assert_eq!(passwords.verify(user, password.as_bytes()), is_valid, "{user} {password}");
        }
        assert_eq!(skipped.len(), 1);
    }

    #[test]
    fn argon2_is_refused_by_name() {
        let (passwords, skipped) = Passwords::parse("ann:$argon2id$v=19$m=15360,t=2,p=1$c2FsdA$aGFzaA");
        assert!(passwords.version("ann").is_none() && skipped[0].contains("Argon2"));
    }
}
