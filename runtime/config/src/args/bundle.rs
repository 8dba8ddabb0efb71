//! `sampan bundle`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use sampan_bundle::{MediaTypes, Version};
use sampan_wasm::artifact::Processor;

use super::values::InvalidValue;
use super::{ApplyOptions, DataDirArgs};

/// `sampan bundle`.
#[derive(Args, Debug, Clone)]
pub struct BundleArgs {
    #[command(subcommand)]
    pub command: BundleCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum BundleCommand {
    /// Generate a key pair: FILE, the private key, signs bundles; with FILE.pub, machines verify them.
    Key {
        /// The private key's file, which must not exist.
        file: PathBuf,
    },
    /// Write manifests, and the images that they name, to one signed file.
    Make(MakeArgs),
    /// Upload a bundle to an OCI registry, or give one that is there another tag.
    Push(PushArgs),
    /// Verify a bundle and print its contents.
    Verify {
        /// The bundle.
        file: PathBuf,
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Verify a bundle and print the software bill of materials (SBOM) of one of its images.
    Sbom {
        /// The bundle.
        file: PathBuf,
        /// The image; without it, the names of the images that have an SBOM are printed.
        image: Option<String>,
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Import a bundle's images and, if this machine is a server, make it the next release of its name, which is
    /// rolled back if it does not get ready.
    Apply {
        /// The bundle.
        file: PathBuf,
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        options: ApplyOptions,
        #[command(flatten)]
        data: DataDirArgs,
    },
}

/// The key with which bundles are verified.
#[derive(Args, Debug, Clone)]
pub struct KeyArgs {
    /// The public key that belongs to the private key with which the bundle was signed
    #[arg(long, value_name = "FILE", default_value = "/etc/sampan/bundle.pub")]
    pub key: PathBuf,
}

/// `sampan bundle make`.
#[derive(Args, Debug, Clone)]
pub struct MakeArgs {
    /// The file to write; its name without the extension is the bundle's name
    pub file: PathBuf,
    /// Manifests, directories of manifests, projects created by `sampan new`, and `-` for standard input
    #[arg(value_name = "PATH", required = true)]
    pub paths: Vec<PathBuf>,
    /// The private key to sign with
    #[arg(long, value_name = "FILE")]
    pub key: PathBuf,
    /// The bundle's version: a number or a semantic version. A bundle without one is older than all that have one
    #[arg(long, value_name = "VERSION")]
    pub version: Option<Version>,
    /// The bundle's name, if it is not that of the file
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// The namespace of the objects that have none
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// The platforms of Linux images, such as linux/arm64 [default: an image's only platform, else this machine's]
    #[arg(long, value_name = "PLATFORM", value_delimiter = ',')]
    pub platform: Vec<String>,
    /// Add compiled code for these processors (aarch64, armv7, x86_64), so that their machines compile nothing
    #[arg(long, value_name = "PROCESSOR", value_delimiter = ',')]
    pub compile_for: Vec<Processor>,
    /// Take an image from a file instead of from this machine's images or the image's registry
    #[arg(long, value_name = "NAME=FILE")]
    pub image: Vec<String>,
    /// Add the software bill of materials of one of the bundle's images, as CycloneDX or SPDX in JSON
    #[arg(long, value_name = "IMAGE=FILE")]
    pub sbom: Vec<String>,
    /// File with mirrors, credentials and CA certificates of image registries
    /// [default: registries.yaml in the data directory]
    #[arg(long, value_name = "FILE")]
    pub private_registry: Option<PathBuf>,
    #[command(flatten)]
    pub data: DataDirArgs,
}

/// `sampan bundle push`.
#[derive(Args, Debug, Clone)]
pub struct PushArgs {
    /// The bundle, or its address in the same repository
    pub file: PathBuf,
    /// One or more of oci://REGISTRY/REPOSITORY:TAG; without a tag, the bundle's version is the tag
    #[arg(value_name = "ADDRESS", required = true)]
    pub addresses: Vec<String>,
    /// The media types: sampan, or oci, which GitLab's registry accepts
    /// [default: sampan, unless the registry rejects them]
    #[arg(long, value_name = "TYPES", value_parser = media_types)]
    pub media_types: Option<MediaTypes>,
    /// Allow a registry without TLS on another machine
    #[arg(long)]
    pub insecure_registry: bool,
    /// File with credentials and CA certificates of image registries [default: registries.yaml in the data directory]
    #[arg(long, value_name = "FILE")]
    pub private_registry: Option<PathBuf>,
    #[command(flatten)]
    pub data: DataDirArgs,
}

fn media_types(text: &str) -> Result<MediaTypes, InvalidValue> {
    match text {
        "sampan" => Ok(MediaTypes::Sampan),
        "oci" => Ok(MediaTypes::Oci),
        _ => Err(InvalidValue::MediaTypes),
    }
}
