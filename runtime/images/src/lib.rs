//! WebAssembly images: their names, their origins (the program, files, registries), and their storage. Nothing here
//! compiles or runs them.
//!
//! [`Library`] manages the images on disk, for the node and for the command line; [`Puller`] adds those of registries.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod application;
mod candidates;
mod cluster;
mod detect;
mod digest;
pub mod durable;
mod embedded;
mod error;
mod exchange;
mod import;
mod index;
mod index_file;
mod library;
mod media_type;
pub mod memory;
mod module;
mod probe;
mod puller;
mod reference;
mod registry;
mod shape;
pub mod single_flight;
mod stripped;
mod system;
mod tar_reader;
mod volume_store;
mod volumes;

pub use candidates::{RC_2023_10_18, RC_2023_11_10, is_like_final, rename_candidates};
pub use cluster::{Cluster, ImageRequest, PullOrder, Scope};
pub use detect::{
    SPIN_V1_HANDLER, SPIN_V1_INTERFACE, TRIGGERS, Unrunnable, allows_reuse, detect, flavor,
    foreign_handler_cure, is_synchronous,
};
pub use digest::{Digest, DigestError, Hashing};
pub use embedded::{ENGINE, TOOLBOX, sqlite_module};
pub use error::LibraryError;
pub use exchange::{ImageDescription, ImageKind, Libraries, MissingPart};
pub use import::{ImageSource, SPIN_TEMPLATE, SPIN_VARIABLE, SpinBuild, SpinImage, SpinManifest};
pub use library::{Library, StoredComponent, StoredImage};
pub use module::{Flavor, ImageConfig, ModuleBytes, ModuleSource};
pub use probe::is_for_wasm;
pub use puller::{Puller, blocking};
pub use reference::{Reference, ReferenceError};
pub use registry::{
    Access, AddressError, BlobRequest, Document, LinuxImage, LinuxPlatform, Payload, ReadRegistries,
    Registries, RegistriesError, Registry, Repository, SignedImages, Timeouts, TransferError, WebFile,
};
pub use stripped::{DebugInfo, Stripped};
pub use tar_reader::{Metered, TarEntries, TarEntry, TarReader};
pub use volume_store::VolumeStore;
pub use volumes::VolumeLibrary;
