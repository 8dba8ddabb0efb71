//! Text that must not be seen, and the keys that a passphrase gives.

use argon2::{Algorithm, Argon2, Params, Version};
use sampan_resources::{Budget, Consumer, Lease};
use sampan_util::bounded::{self, ByteSize};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::BackupError;
use sampan_util::hex;

/// Text that never shows in logs, messages and debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Hides `text`.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text itself, for the one place that needs it.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// What seals a backup; never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passphrase {
    text: Secret,
    /// The file's text with its byte-order mark and inner line ends, where it has any: earlier versions sealed with
    /// that.
    verbatim: Option<Secret>,
    /// Whether it is random, so that trying passphrases is hopeless at any cost.
    is_random: bool,
}

impl Passphrase {
    /// Refuses an empty passphrase.
    pub fn new(text: impl Into<String>) -> Result<Self, BackupError> {
        let text = text.into();
        if text.is_empty() {
            return Err(BackupError::setting("the passphrase is empty"));
        }
        Ok(Self { text: Secret(text), verbatim: None, is_random: false })
    }

    /// The passphrase for these random bytes, in groups that are easy to copy by hand.
    #[must_use]
    pub fn of_random(bytes: [u8; 16]) -> Self {
        let groups: Vec<String> = bytes.chunks(2).map(hex::encode).collect();
        Self { text: Secret(groups.join("-")), verbatim: None, is_random: true }
    }

    /// Its text.
    #[must_use]
    pub fn reveal(&self) -> &str {
        self.text.reveal()
    }

    pub(crate) fn cost(&self) -> Cost {
        if self.is_random { Cost::MIN } else { Cost::DEFAULT }
    }

    /// The text of a file without the line end that editors add.
    pub fn from_file(path: &std::path::Path) -> Result<Self, BackupError> {
        let unreadable = |source| BackupError::io("reading the passphrase in", &path.display(), source);
        let bytes = bounded::read_small(path).map_err(unreadable)?;
        let text = sampan_util::text::decode(&bytes).map_err(std::io::Error::other).map_err(unreadable)?;
        let text = text.trim_end_matches('\n');
        let verbatim = std::str::from_utf8(&bytes).ok().map(|raw| raw.trim_end_matches(['\r', '\n']));
        Ok(Self { verbatim: verbatim.filter(|raw| *raw != text).map(Secret::new), ..Self::new(text)? })
    }
}

/// What it costs to try one passphrase: the parameters of Argon2id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cost {
    /// Memory, in KiB.
    pub memory_kib: u32,
    /// Passes over that memory.
    pub passes: u32,
}

impl Cost {
    /// 64 MiB and three passes: what RFC 9106 recommends where memory is scarce, in one lane.
    pub const DEFAULT: Self = Self { memory_kib: 64 << 10, passes: 3 };
    /// The cost of a random passphrase.
    const MIN: Self = Self { memory_kib: 64, passes: 1 };
    /// The most that a file's header may demand; more is taken for damage or malice.
    const MAX: Self = Self { memory_kib: 1 << 20, passes: 64 };
    /// What takes the place of [`Self::DEFAULT`] where memory is short, strongest first. OWASP recommends at least
    /// 19 MiB and 2 passes, 12 MiB and 3, or 7 MiB and 5. These have as many passes as it takes to do the default's work.
    const SMALLER: [Self; 4] = [
        Self { memory_kib: 32 << 10, passes: 6 },
        Self { memory_kib: 19 << 10, passes: 11 },
        Self { memory_kib: 12 << 10, passes: 16 },
        Self { memory_kib: 7 << 10, passes: 28 },
    ];

    fn bytes(self) -> u64 {
        u64::from(self.memory_kib) << 10
    }

    /// This cost or the strongest smaller one that the machine can afford now, and its memory. A cost beyond the whole
    /// budget is not borrowed for: the same machine must be able to restore the backup.
    async fn lease_at_most(self, budget: &Budget) -> Result<(Self, Lease), BackupError> {
        let mut cost = self;
        for smaller in Self::SMALLER.into_iter().filter(|smaller| smaller.memory_kib < self.memory_kib) {
            if cost.bytes() <= budget.capacity()
                && let Ok(lease) = budget.try_acquire(Consumer::Files, cost.bytes())
            {
                return Ok((cost, lease));
            }
            cost = smaller;
        }
        Ok((cost, cost.lease(budget).await?))
    }

    async fn lease(self, budget: &Budget) -> Result<Lease, BackupError> {
        crate::memory::lease(budget, self.bytes(), "derive the key from the passphrase").await
    }
}

impl std::fmt::Display for Cost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Argon2id with {} and {} passes", ByteSize(self.bytes()), self.passes)
    }
}

impl Default for Cost {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// How a passphrase becomes a key; stands in the header of a sealed backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Derivation {
    /// Always `argon2id`.
    pub(crate) function: String,
    pub(crate) cost: Cost,
    /// 16 random bytes, in hexadecimal.
    pub(crate) salt: String,
    /// Distinguishes a wrong passphrase from a damaged file; of half of what was derived, not of the key.
    pub(crate) proof: String,
}

const FUNCTION: &str = "argon2id";
const SALT_BYTES: usize = 16;
const KEY_BYTES: usize = 32;

/// The key that seals the payload.
pub(crate) struct SealingKey(pub(crate) [u8; KEY_BYTES]);

impl Derivation {
    /// A new salt, and the key that it gives at this cost or, where memory is short, a smaller one. Takes a good part of a second.
    pub(crate) async fn begin(
        passphrase: &Passphrase,
        cost: Cost,
    ) -> Result<(Self, SealingKey), BackupError> {
        let mut salt = [0; SALT_BYTES];
        random(&mut salt)?;
        let (cost, memory) = cost.lease_at_most(&Budget::default()).await?;
        let (key, proof) = derive(passphrase.text.clone(), cost, salt.to_vec(), memory).await?;
        Ok((Self { function: FUNCTION.into(), cost, salt: hex::encode(&salt), proof }, key))
    }

    /// The key of the passphrase that this was begun with; refuses another one.
    pub(crate) async fn repeat(&self, passphrase: &Passphrase) -> Result<SealingKey, BackupError> {
        let strange = || BackupError::unsound("it uses an unsupported key derivation");
        let Cost { memory_kib, passes } = self.cost;
        if self.function != FUNCTION || memory_kib > Cost::MAX.memory_kib || passes > Cost::MAX.passes {
            return Err(strange());
        }
        let salt = hex::decode(&self.salt).filter(|salt| salt.len() == SALT_BYTES).ok_or_else(strange)?;
        for text in std::iter::once(&passphrase.text).chain(&passphrase.verbatim) {
            let memory = self.cost.lease(&Budget::default()).await?;
            let (key, proof) = derive(text.clone(), self.cost, salt.clone(), memory).await?;
            if proof == self.proof {
                return Ok(key);
            }
        }
        Err(BackupError::PassphraseWrong)
    }
}

/// On a thread of its own: it keeps a processor busy.
async fn derive(
    passphrase: Secret,
    cost: Cost,
    salt: Vec<u8>,
    memory: Lease,
) -> Result<(SealingKey, String), BackupError> {
    let failed = |why: String| BackupError::Sealing { why };
    let derived = tokio::task::spawn_blocking(move || {
        // The thread goes on if the caller is cancelled, so it holds the lease.
        let _memory = memory;
        let params = Params::new(cost.memory_kib, cost.passes, 1, Some(2 * KEY_BYTES))?;
        let mut out = [0; 2 * KEY_BYTES];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(passphrase.reveal().as_bytes(), &salt, &mut out)
            .map(|()| out)
    });
    let out = derived
        .await
        .map_err(|error| failed(error.to_string()))?
        .map_err(|error| failed(error.to_string()))?;
    let (key, rest) = out.split_at(KEY_BYTES);
    let key = <[u8; KEY_BYTES]>::try_from(key).map_err(|error| failed(error.to_string()))?;
    Ok((SealingKey(key), hex::encode(&Sha256::digest(rest))))
}

/// Fills `out` with random bytes of the system.
pub(crate) fn random(out: &mut [u8]) -> Result<(), BackupError> {
    getrandom::fill(out)
        .map_err(|error| BackupError::Sealing { why: format!("failed to read random bytes: {error}") })
}

#[cfg(test)]
mod tests {
    use sampan_resources::{Memory, MemoryPlan};

    use super::*;

    fn machine(total: u64, available: u64) -> Budget {
        let (total, available) = (total << 20, available << 20);
        Budget::new(MemoryPlan::new(total).budget(), move || Memory { total, available })
    }

    #[tokio::test]
    async fn the_cost_fits_the_machine_and_does_the_same_work() {
        for (total, available, mib) in
            [(64, 24, 7), (128, 50, 12), (256, 150, 32), (256, 72, 19), (512, 300, 64)]
        {
            let (cost, lease) = Cost::DEFAULT.lease_at_most(&machine(total, available)).await.unwrap();
            assert_eq!(
                (cost.memory_kib >> 10, lease.amount() >> 20),
                (mib, mib.into()),
                "{total}, {available}"
            );
            assert!(cost.memory_kib * cost.passes >= Cost::DEFAULT.memory_kib * Cost::DEFAULT.passes);
            assert!(cost.passes <= Cost::MAX.passes);
        }
    }

    #[tokio::test]
    async fn a_machine_without_the_memory_gets_a_refusal_that_names_it() {
        let saving = Cost::DEFAULT.lease_at_most(&machine(64, 14)).await.unwrap_err();
        assert!(sampan_util::error::chain(&saving).contains("needs 7 MiB"), "{saving:?}");
        let restoring = Cost::DEFAULT.lease(&machine(64, 50)).await.unwrap_err();
        assert!(sampan_util::error::chain(&restoring).contains("needs 64 MiB"), "{restoring:?}");
    }

    const CHEAP: Cost = Cost { memory_kib: 64, passes: 1 };

    #[tokio::test]
    async fn the_same_passphrase_gives_the_same_key_and_another_is_refused() {
        let right = Passphrase::new("correct horse").unwrap();
        let (derivation, key) = Derivation::begin(&right, CHEAP).await.unwrap();
        assert_eq!(derivation.repeat(&right).await.unwrap().0, key.0);
        let refusal = derivation.repeat(&Passphrase::new("correct house").unwrap()).await.err().unwrap();
        assert!(matches!(refusal, BackupError::PassphraseWrong), "{refusal}");
        let (other, again) = Derivation::begin(&right, CHEAP).await.unwrap();
        assert_ne!((other.salt, again.0), (derivation.salt.clone(), key.0), "salts differ");
    }

    #[tokio::test]
    async fn a_file_cannot_ask_for_all_of_the_memory() {
        let passphrase = Passphrase::new("p").unwrap();
        let (mut derivation, _) = Derivation::begin(&passphrase, CHEAP).await.unwrap();
        derivation.cost.memory_kib = u32::MAX;
        let refusal = derivation.repeat(&passphrase).await.err().unwrap();
        assert!(matches!(refusal, BackupError::Unsound { .. }), "{refusal}");
    }

    #[test]
    fn nothing_secret_shows() {
        let shown = format!("{:?} {:?}", Secret::new("abc"), Passphrase::new("abc").unwrap());
        assert!(!shown.contains("abc"), "{shown}");
    }

    #[test]
    fn a_passphrase_file_ends_with_a_line_end_or_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("p");
        for text in ["a b ", "a b \n", "a b \r\n"] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(Passphrase::from_file(&path).unwrap(), Passphrase::new("a b ").unwrap());
        }
        std::fs::write(&path, "\n").unwrap();
        assert_eq!(Passphrase::from_file(&path).unwrap_err().to_string(), "the passphrase is empty");
    }

    #[tokio::test]
    async fn a_passphrase_opens_its_backups_in_any_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let marked = "\u{feff}ab\r\n".as_bytes();
        for (sealed_with, saved) in
            [("ab", &b"\xff\xfea\0b\0\r\0\n\0"[..]), ("ab", marked), ("\u{feff}ab", marked)]
        {
            let cost = Cost { memory_kib: 8, passes: 1 };
            let (derivation, key) =
                Derivation::begin(&Passphrase::new(sealed_with).unwrap(), cost).await.unwrap();
            std::fs::write(file.path(), saved).unwrap();
            assert_eq!(
                derivation.repeat(&Passphrase::from_file(file.path()).unwrap()).await.unwrap().0,
                key.0
            );
        }
    }
}
