//! The version of Kubernetes whose API is served, as servers and nodes report it.

/// The minor version as a literal, which `concat!` needs.
macro_rules! minor {
    () => {
        "37"
    };
}

/// The minor version of Kubernetes.
pub const MINOR: &str = minor!();

/// The version of Kubernetes, with that of sampan as build metadata: `v1.37.0+sampan.0.8.0`.
pub const GIT_VERSION: &str = concat!("v1.", minor!(), ".0+sampan.", env!("CARGO_PKG_VERSION"));
