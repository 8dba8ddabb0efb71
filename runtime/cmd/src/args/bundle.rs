//! `sampan bundle`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::DataDirArgs;

/// `sampan bundle`.
#[derive(Args, Debug, Clone)]
pub(crate) struct BundleArgs {
    #[command(subcommand)]
    pub(crate) command: BundleCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum BundleCommand {
    /// Generate a key pair: FILE, the private key, signs bundles; with FILE.pub, machines verify them.
    Key {
        /// The private key's file, which must not exist.
        file: PathBuf,
    },
    /// Write manifests, and the images that they name, to one signed file.
    Make(MakeArgs),
    /// Verify a bundle and print its contents.
    Verify {
        /// The bundle.
        file: PathBuf,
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
        data: DataDirArgs,
    },
}

/// The key with which bundles are verified.
#[derive(Args, Debug, Clone)]
pub(crate) struct KeyArgs {
    /// The public key that belongs to the private key with which the bundle was signed
    #[arg(long, value_name = "FILE", default_value = "/etc/sampan/bundle.pub")]
    pub(crate) key: PathBuf,
}

/// `sampan bundle make`.
#[derive(Args, Debug, Clone)]
pub(crate) struct MakeArgs {
    /// The file to write; its name without the extension is the bundle's name
    pub(crate) file: PathBuf,
    /// Manifests, directories of manifests, and projects created by `sampan new`
    #[arg(value_name = "PATH", required = true)]
    pub(crate) paths: Vec<PathBuf>,
    /// The private key to sign with
    #[arg(long, value_name = "FILE")]
    pub(crate) key: PathBuf,
    /// Take an image from a file instead of from this machine's images or the image's registry
    #[arg(long, value_name = "NAME=FILE")]
    pub(crate) image: Vec<String>,
    /// File with mirrors, credentials and CA certificates of image registries
    /// [default: registries.yaml in the data directory]
    #[arg(long, value_name = "FILE")]
    pub(crate) private_registry: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) data: DataDirArgs,
}
