//! Bundles: manifests, images and compiled code under one signature. Nothing here applies them.
//!
//! A vendor makes a bundle with [`write()`] and may [`push`] it to a registry. A machine adds it to its [`Store`] from a file, or
//! from a [`Source`] in three steps: [`Source::resolve`] tells cheaply whether there is a new revision,
//! [`Source::offer`] verifies its table of [`Contents`], and [`Store::fetch`] downloads the files that the store lacks.
//! [`Bundle::render`] returns its objects with the site's variables.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod archive;
mod compression;
mod contents;
mod env_file;
mod envsubst;
mod error;
mod hooks;
mod keys;
mod literals;
mod oci;
mod sbom;
mod source;
mod store;
mod variables;
mod version;

pub use archive::{read, write};
pub use compression::{compress, decompress};
pub use contents::{
    COMPILED, CompiledCode, Compressed, Contents, Entry, IMAGES, LINUX, MANIFESTS, MAX_MANIFESTS,
    Substitution, VOLUMES,
};
pub use env_file::{EnvFileError, read_variables};
pub use error::{BundleError, FormatError, InputError, KeyError};
pub use hooks::{DeletePolicy, Hook, HookEvent};
pub use keys::{PrivateKey, PublicKey, generate};
pub use literals::{UnclearVariables, escape_literals};
pub use oci::{MediaTypes, Pushed, promote, push};
pub use sampan_images::{Access, Digest, LinuxImage, LinuxPlatform};
pub use sbom::{MAX_SBOM, MAX_SBOMS, SBOMS, Sbom, SbomError, read_sbom};
pub use source::{Offer, Revision, Selector, Source};
pub use store::{Bundle, Store};
pub use variables::{Rendered, Usage, Variables, expand, inspect, render_known};
pub use version::{Version, VersionRange};
