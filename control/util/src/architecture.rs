//! The processor architectures that sampan runs on, by their names in Rust, Go and ELF, and the choice among the
//! platforms of a Linux image.

use std::env::consts::ARCH;
use std::fmt;

/// The distance of an image that may need a newer processor than the wanted one, where that has no variant.
const UNCERTAIN: u32 = 1 << 16;

/// A processor architecture. All are little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Architecture {
    /// x86-64, also called amd64.
    X86_64,
    /// arm64.
    Aarch64,
    /// 32-bit Arm, from ARMv7 on.
    Armv7,
    /// 64-bit RISC-V, which is only named: the compiler of WebAssembly fails there.
    Riscv64,
}

impl Architecture {
    /// The one for which this program was built, which may differ from the kernel's.
    #[must_use]
    pub fn of_this_program() -> Option<Self> {
        Self::from_name(ARCH)
    }

    /// The architecture with a name of Rust, Go, Debian or `uname -m`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "x86_64" | "x86-64" | "amd64" => Some(Self::X86_64),
            "aarch64" | "arm64" => Some(Self::Aarch64),
            "arm" | "armv7" | "armv7l" | "armhf" => Some(Self::Armv7),
            "riscv64" | "riscv64gc" => Some(Self::Riscv64),
            _ => None,
        }
    }

    /// The architecture of a little-endian ELF file, by the fields `EI_CLASS` and `e_machine` of its header.
    #[must_use]
    pub fn from_elf(class: u8, machine: u16) -> Option<Self> {
        match (class, machine) {
            (2, 62) => Some(Self::X86_64),
            (2, 183) => Some(Self::Aarch64),
            (1, 40) => Some(Self::Armv7),
            (2, 243) => Some(Self::Riscv64),
            _ => None,
        }
    }

    /// Its name in messages and options.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
            Self::Armv7 => "armv7",
            Self::Riscv64 => "riscv64",
        }
    }

    /// Go's name, which nodes and images use.
    #[must_use]
    pub fn go_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Aarch64 => "arm64",
            Self::Armv7 => "arm",
            Self::Riscv64 => "riscv64",
        }
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Go's name of this program's architecture, also if it is not a supported one.
#[must_use]
pub fn go_name() -> &'static str {
    match (Architecture::of_this_program(), ARCH) {
        (Some(architecture), _) => architecture.go_name(),
        (None, "x86") => "386",
        (None, "powerpc64") => "ppc64le",
        (None, other) => other,
    }
}

/// The platform of the Linux images for this program's architecture, such as `linux/arm64` or `linux/arm/v7`.
#[must_use]
pub fn image_platform() -> String {
    let variant = if Architecture::of_this_program() == Some(Architecture::Armv7) { "/v7" } else { "" };
    format!("linux/{}{variant}", go_name())
}

/// How far an image's platform is from the wanted one; `None` if the image does not run there. The image with the least
/// distance is the best: that of the wanted variant, then those of older ones (v7, v6, v5). `wanted` may lack `linux/`.
#[must_use]
pub fn platform_distance(image: &str, wanted: &str) -> Option<u32> {
    let (architecture, variant) = split(image.strip_prefix("linux/")?);
    let (wanted_architecture, wanted_variant) = split(wanted.strip_prefix("linux/").unwrap_or(wanted));
    if architecture != wanted_architecture {
        return None;
    }
    if variant == wanted_variant && !variant.is_empty() {
        return Some(0);
    }
    // An image for 32-bit Arm without a variant is usually for v7, and sometimes for an older one.
    if (architecture, variant) == ("arm", "") {
        return Some(1);
    }
    let (needed, offered) = (level(architecture, variant)?, level(architecture, wanted_variant)?);
    match offered.checked_sub(needed) {
        Some(older) => Some(2 * older),
        None => wanted_variant.is_empty().then_some(UNCERTAIN + needed),
    }
}

/// Go's name of the architecture in `arm/v7` or `aarch64`, and the variant.
fn split(platform: &str) -> (&str, &str) {
    let (name, variant) = platform.split_once('/').unwrap_or((platform, ""));
    let implied = if matches!(name, "armv7" | "armv7l" | "armhf") { "v7" } else { "" };
    (
        Architecture::from_name(name).map_or(name, |known| known.go_name()),
        if variant.is_empty() { implied } else { variant },
    )
}

/// A number that grows with the variants of an architecture: 700 for `v7`, 802 for `v8.2`, 2200 for `rva22u64`.
fn level(architecture: &str, variant: &str) -> Option<u32> {
    let variant = match (architecture, variant) {
        ("amd64", "") => "v1",
        ("arm", "") => "v7",
        ("arm64", "") => "v8",
        ("riscv64", "") => "rva20u64",
        (_, "") => "v0",
        (_, variant) => variant,
    };
    let number = variant.trim_start_matches(char::is_alphabetic).trim_end_matches("u64");
    let (major, minor) = number.split_once('.').unwrap_or((number, "0"));
    Some(u32::from(major.parse::<u8>().ok()?) * 100 + u32::from(minor.parse::<u8>().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Architecture; 4] =
        [Architecture::X86_64, Architecture::Aarch64, Architecture::Armv7, Architecture::Riscv64];

    #[test]
    fn each_architecture_is_found_by_its_names() {
        for architecture in ALL {
            assert_eq!(Architecture::from_name(architecture.name()), Some(architecture));
            assert_eq!(Architecture::from_name(architecture.go_name()), Some(architecture));
        }
        assert_eq!(ALL.map(Architecture::go_name), ["amd64", "arm64", "arm", "riscv64"]);
        assert_eq!(Architecture::from_name("armv6l"), None);
        assert_eq!(Architecture::from_elf(1, 40), Some(Architecture::Armv7));
        assert_eq!(Architecture::from_elf(1, 243), None, "32-bit RISC-V");
    }

    #[test]
    fn images_are_ordered_from_the_wanted_variant_to_the_oldest() {
        let images = "amd64/v3 amd64/v2 amd64 arm/v5 arm/v6 arm arm/v7 arm/v8 arm64/v9 arm64/v8 riscv64/rva20u64 s390x";
        for (wanted, expected) in [
            ("linux/arm/v7", "arm/v7 arm arm/v6 arm/v5"),
            ("armv7", "arm/v7 arm arm/v6 arm/v5"),
            ("linux/arm/v6", "arm/v6 arm arm/v5"),
            ("linux/arm", "arm/v7 arm arm/v6 arm/v5 arm/v8"),
            ("aarch64", "arm64/v8 arm64/v9"),
            ("linux/arm64/v8.2", "arm64/v8"),
            ("linux/amd64", "amd64 amd64/v2 amd64/v3"),
            ("linux/amd64/v2", "amd64/v2 amd64"),
            ("linux/riscv64", "riscv64/rva20u64"),
            ("linux/s390x", "s390x"),
            ("windows/amd64", ""),
        ] {
            let distance = |image: &&str| platform_distance(&format!("linux/{image}"), wanted);
            let mut fitting: Vec<_> = images.split(' ').filter(|image| distance(image).is_some()).collect();
            fitting.sort_by_key(distance);
            assert_eq!(fitting.join(" "), expected, "{wanted}");
        }
        assert_eq!(platform_distance("windows/amd64", "amd64"), None);
        assert_eq!(platform_distance(&image_platform(), &image_platform()), Some(0));
    }
}
