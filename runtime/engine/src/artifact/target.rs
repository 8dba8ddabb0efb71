//! Describes the machine for which code is compiled: its processor, and the engine settings that differ between nodes.
//! All other settings follow from the version of sampan and from the module.

use std::fmt;
use std::str::FromStr;

use sampan_util::architecture::Architecture;
use serde::{Deserialize, Serialize};
use wasmtime::Config;

use crate::compilers;
use crate::engine::{EngineClass, config_with};
use crate::layout::{Layout, RESERVATION_32_BITS};

/// Cranelift's flags for the features of x86-64 processors. The first [`X86_64_V2`] are the level x86-64-v2.
const X86_64: [&str; 19] = [
    "has_cmpxchg16b",
    "has_sse3",
    "has_ssse3",
    "has_sse41",
    "has_sse42",
    "has_popcnt",
    "has_avx",
    "has_avx2",
    "has_fma",
    "has_avx_vnni",
    "has_avx512vnni",
    "has_bmi1",
    "has_bmi2",
    "has_avx512bitalg",
    "has_avx512dq",
    "has_avx512f",
    "has_avx512vl",
    "has_avx512vbmi",
    "has_lzcnt",
];
const X86_64_V2: usize = 6;
/// Cranelift's flags for the features of arm64 processors.
const AARCH64: [&str; 5] = ["has_lse", "has_pauth", "has_fp16", "has_dotprod", "has_i8mm"];
/// The address space of many Arm boards, in bytes. Larger ones below 64 TiB get the same code.
const SMALL_ADDRESS_SPACE: u64 = 1 << 39;

/// A processor architecture for which every build of sampan can compile. Variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Processor {
    /// x86-64, also called amd64.
    X86_64,
    /// arm64.
    Aarch64,
    /// 32-bit Arm. Its code is bytecode for the interpreter Pulley.
    Armv7,
}

/// A name is not that of a [`Processor`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid processor {0:?}: expected x86_64, aarch64 or armv7; other machines compile their own code")]
pub struct UnknownProcessor(String);

/// Why this program cannot compile for a [`Target`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// The node runs this other version of sampan.
    #[error("sampan {own} cannot compile for a node with sampan {0}", own = env!("CARGO_PKG_VERSION"))]
    Version(String),
    /// A flag names no feature of the processor.
    #[error("unknown feature {flag:?} of the processor {processor}")]
    UnknownFeature {
        /// The flag.
        flag: String,
        /// The target's processor.
        processor: Processor,
    },
    /// The reservation is not a power of two from 1 MiB to 4 GiB.
    #[error("invalid memory reservation of {0} bytes")]
    Reservation(u64),
}

/// The machine for which code is compiled. It is sent to servers, so its fields never change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Target {
    /// The version of sampan that runs the code.
    pub version: String,
    /// The processor's architecture.
    pub processor: Processor,
    /// The processor's features, as Cranelift's flags.
    pub features: Vec<String>,
    /// The bytes of address space that a linear memory gets; `None` if it gets all that it can address.
    pub reservation: Option<u64>,
}

impl Processor {
    /// This machine's processor, unless it is of another architecture or the system is not Linux: code fits only one system.
    #[must_use]
    pub fn of_this_machine() -> Option<Self> {
        // Every target is a Linux machine: a Mac neither takes code from others nor gives them its own.
        if !crate::system::RUNS_CODE_FOR_LINUX {
            return None;
        }
        Architecture::of_this_program().and_then(Self::of)
    }

    pub(super) fn of(architecture: Architecture) -> Option<Self> {
        match architecture {
            Architecture::X86_64 => Some(Self::X86_64),
            Architecture::Aarch64 => Some(Self::Aarch64),
            Architecture::Armv7 => Some(Self::Armv7),
            // Only the build for RISC-V has that backend of Cranelift.
            Architecture::Riscv64 => None,
        }
    }

    /// Cranelift's name of the target.
    fn triple(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64-unknown-linux-gnu",
            Self::Aarch64 => "aarch64-unknown-linux-gnu",
            Self::Armv7 => "pulley32",
        }
    }

    fn flags(self) -> &'static [&'static str] {
        match self {
            Self::X86_64 => &X86_64,
            Self::Aarch64 => &AARCH64,
            Self::Armv7 => &[],
        }
    }
}

impl FromStr for Processor {
    type Err = UnknownProcessor;

    fn from_str(name: &str) -> Result<Self, UnknownProcessor> {
        Architecture::from_name(name).and_then(Self::of).ok_or_else(|| UnknownProcessor(name.to_owned()))
    }
}

impl fmt::Display for Processor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let architecture = match self {
            Self::X86_64 => Architecture::X86_64,
            Self::Aarch64 => Architecture::Aarch64,
            Self::Armv7 => Architecture::Armv7,
        };
        f.write_str(architecture.name())
    }
}

impl Target {
    /// This process's engines, with all features of the processor.
    #[must_use]
    pub fn of_this_node() -> Option<Self> {
        let processor = Processor::of_this_machine()?;
        let flags = processor.flags().iter().zip(detect_features()).filter(|(_, is_present)| *is_present);
        Some(Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            processor,
            features: flags.map(|(flag, _)| (*flag).to_owned()).collect(),
            reservation: Layout::of_this_process().bounded_reservation(),
        })
    }

    /// The targets that together cover the machines with a processor (x86-64-v2, any arm64, any armv7). With 64 bits there
    /// is one for a large address space, and one for kernels with 39 to 45 address bits.
    #[must_use]
    pub fn variants(processor: Processor) -> Vec<Self> {
        let count = if processor == Processor::X86_64 { X86_64_V2 } else { 0 };
        let reservations = match processor {
            Processor::X86_64 | Processor::Aarch64 => {
                vec![None, Some(Layout::plan(SMALL_ADDRESS_SPACE, 0, 0).reservation())]
            }
            Processor::Armv7 => vec![Some(RESERVATION_32_BITS)],
        };
        let target = |reservation| Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            processor,
            features: processor.flags().iter().take(count).map(|flag| (*flag).to_owned()).collect(),
            reservation,
        };
        reservations.into_iter().map(target).collect()
    }

    /// A name for the processor and the address space, such as `x86_64` or `aarch64-256m`. Code fits a node only if the
    /// names of their targets are equal.
    #[must_use]
    pub fn variant(&self) -> String {
        match self.reservation {
            None => self.processor.to_string(),
            Some(bytes) => format!("{}-{}m", self.processor, bytes >> 20),
        }
    }

    /// Checks that this program can compile for the target.
    ///
    /// # Errors
    /// When the version differs, or a setting is unknown.
    pub fn check(&self) -> Result<(), TargetError> {
        if self.version != env!("CARGO_PKG_VERSION") {
            return Err(TargetError::Version(self.version.clone()));
        }
        if let Some(flag) = self.features.iter().find(|flag| !self.processor.flags().contains(&flag.as_str()))
        {
            return Err(TargetError::UnknownFeature { flag: flag.clone(), processor: self.processor });
        }
        match self.reservation {
            Some(bytes) if !bytes.is_power_of_two() || !(1u64 << 20..=1 << 32).contains(&bytes) => {
                Err(TargetError::Reservation(bytes))
            }
            _ => Ok(()),
        }
    }

    /// The configuration of an engine that only compiles.
    #[allow(unsafe_code, reason = "wasmtime cannot tell what an arbitrary flag of Cranelift does")]
    pub(super) fn config(&self, class: EngineClass) -> wasmtime::Result<Config> {
        self.check()?;
        let mut config = config_with(class, self.reservation);
        config.target(self.processor.triple())?;
        for flag in &self.features {
            // SAFETY: `check` admits only flags for processor features.
            unsafe {
                compilers::enable_processor_feature(&mut config, flag);
            }
        }
        Ok(config)
    }
}

/// Whether this processor has each feature in [`X86_64`].
#[cfg(target_arch = "x86_64")]
fn detect_features() -> [bool; X86_64.len()] {
    use std::arch::is_x86_feature_detected as has;
    [
        has!("cmpxchg16b"),
        has!("sse3"),
        has!("ssse3"),
        has!("sse4.1"),
        has!("sse4.2"),
        has!("popcnt"),
        has!("avx"),
        has!("avx2"),
        has!("fma"),
        has!("avxvnni"),
        has!("avx512vnni"),
        has!("bmi1"),
        has!("bmi2"),
        has!("avx512bitalg"),
        has!("avx512dq"),
        has!("avx512f"),
        has!("avx512vl"),
        has!("avx512vbmi"),
        has!("lzcnt"),
    ]
}

/// Whether this processor has each feature in [`AARCH64`].
#[cfg(target_arch = "aarch64")]
fn detect_features() -> [bool; AARCH64.len()] {
    use std::arch::is_aarch64_feature_detected as has;
    [has!("lse"), has!("paca"), has!("fp16"), has!("dotprod"), has!("i8mm")]
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn detect_features() -> [bool; 0] {
    []
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variants_are_named_after_processor_and_address_space() {
        let names = |name: &str| -> Vec<_> {
            Target::variants(name.parse().unwrap()).iter().map(Target::variant).collect()
        };
        assert_eq!(names("arm64"), ["aarch64", "aarch64-256m"]);
        assert_eq!(names("armv7"), ["armv7-4m"]);
        assert!("riscv64".parse::<Processor>().is_err());
    }

    #[test]
    fn processors_keep_their_numbers_on_the_wire() {
        let encoded = postcard::to_vec(&[Processor::X86_64, Processor::Aarch64, Processor::Armv7]).unwrap();
        assert_eq!(encoded, [0, 1, 2]);
    }

    #[test]
    fn code_for_armv7_is_bytecode_for_the_32_bit_interpreter() {
        let target = Target::variants(Processor::Armv7).remove(0);
        assert_eq!(target.reservation, Some(Layout::plan_32_bits(3 << 30, 1 << 30, 65_530).reservation()));
        let engine = wasmtime::Engine::new(&target.config(EngineClass::Command).unwrap()).unwrap();
        let module =
            wat::parse_str(r#"(module (memory 1) (func (export "f") (drop (i32.load (i32.const 0)))))"#);
        let code = engine.precompile_module(&module.unwrap()).unwrap();
        assert!(memchr::memmem::find(&code, b"pulley32").is_some());
    }

    #[test]
    fn other_versions_and_unknown_settings_are_refused() {
        let own = || Target::of_this_node().unwrap();
        assert_eq!(own().check(), Ok(()));
        for (target, why) in [
            (Target { version: "0.0.1".into(), ..own() }, "a node with sampan 0.0.1"),
            (Target { features: vec!["enable_pinned_reg".into()], ..own() }, "unknown feature"),
            (Target { reservation: Some(12345), ..own() }, "invalid memory reservation"),
        ] {
            assert!(target.check().unwrap_err().to_string().contains(why), "{why}");
        }
    }

    #[test]
    fn cranelift_knows_every_feature_of_both_processors() {
        for processor in [Processor::X86_64, Processor::Aarch64] {
            let base = Target::variants(processor).remove(0);
            let target =
                Target { features: processor.flags().iter().map(ToString::to_string).collect(), ..base };
            wasmtime::Engine::new(&target.config(EngineClass::Command).unwrap()).unwrap();
        }
    }
}
