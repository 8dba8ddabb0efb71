//! The resources that pods do not get, because sampan and the machine's other programs need them. Pure.

use sampan_api::quantity::Quantity;

use crate::eviction::Eviction;
use crate::eviction::thresholds::Signal;

/// Amounts of `--kube-reserved` or `--system-reserved`; `None` where the flag does not name the resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// Thousandths of a core.
    pub cpu_millis: Option<u64>,
    /// Bytes of memory.
    pub memory_bytes: Option<u64>,
    /// Bytes of disk.
    pub ephemeral_storage_bytes: Option<u64>,
}

impl Reserved {
    /// Parses Kubernetes' syntax: `cpu=100m,memory=64Mi,ephemeral-storage=1Gi`.
    ///
    /// # Errors
    /// A message for the user.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut reserved = Self::default();
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let (name, amount) = entry
                .split_once('=')
                .ok_or_else(|| format!("invalid entry {entry:?}: expected RESOURCE=AMOUNT"))?;
            let amount = Quantity::parse(amount.trim()).map_err(|error| format!("{entry:?}: {error}"))?;
            let (field, amount) = match name.trim() {
                "cpu" => (&mut reserved.cpu_millis, amount.milli_value()),
                "memory" => (&mut reserved.memory_bytes, amount.value()),
                "ephemeral-storage" => (&mut reserved.ephemeral_storage_bytes, amount.value()),
                _ => {
                    return Err(format!(
                        "invalid resource {name:?}: expected cpu, memory or ephemeral-storage"
                    ));
                }
            };
            *field = Some(u64::try_from(amount).map_err(|_| format!("{entry:?} must not be negative"))?);
        }
        Ok(reserved)
    }

    /// The sum of both flags. Unless `kube` names an amount of memory, sampan keeps `own` bytes.
    pub fn total(kube: Self, system: Self, own: u64) -> Self {
        let sum = |kube: Option<u64>, system: Option<u64>| {
            Some(kube.unwrap_or(0).saturating_add(system.unwrap_or(0)))
        };
        Self {
            cpu_millis: sum(kube.cpu_millis, system.cpu_millis),
            memory_bytes: sum(kube.memory_bytes.or(Some(own)), system.memory_bytes),
            ephemeral_storage_bytes: sum(kube.ephemeral_storage_bytes, system.ephemeral_storage_bytes),
        }
    }

    /// The bytes of a machine's memory that are left for pods.
    pub fn allocatable_memory(&self, capacity: u64, eviction: &Eviction) -> u64 {
        let kept_free = eviction.reserved(Signal::MemoryAvailable, capacity);
        capacity.saturating_sub(kept_free).saturating_sub(self.memory_bytes.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_flags_add_up_and_sampan_has_a_default() {
        for (kube, system, own, cpu, memory) in [
            ("", "", 50, 0, 50),
            ("", "memory=100Mi", 256, 0, 356),
            ("cpu=0.1, memory=0", "cpu=50m,ephemeral-storage=1Gi", 256, 150, 0),
        ] {
            let total =
                Reserved::total(Reserved::parse(kube).unwrap(), Reserved::parse(system).unwrap(), own << 20);
            assert_eq!(
                (total.cpu_millis, total.memory_bytes),
                (Some(cpu), Some(memory << 20)),
                "{kube} {system}"
            );
        }
        for (text, part) in [("memory", "RESOURCE=AMOUNT"), ("pid=5", "expected cpu"), ("cpu=-1", "negative")]
        {
            assert!(Reserved::parse(text).unwrap_err().contains(part), "{text}");
        }
    }
}
