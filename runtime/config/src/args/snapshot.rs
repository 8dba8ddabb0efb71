//! The options of `sampan snapshot`, and of a server's scheduled snapshots.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::DataDirArgs;

/// Options for scheduled snapshots. Names follow k3s' `--etcd-snapshot-…` and `--etcd-s3-…`.
#[derive(Args, Debug, Clone, Default)]
pub struct SnapshotTargetArgs {
    /// When to save a snapshot: cron's five fields, UTC, or @hourly, @daily, @weekly [default: never]
    #[arg(long, value_name = "CRON")]
    pub snapshot_schedule: Option<String>,
    /// How many scheduled snapshots to keep
    /// [default: 5]
    #[arg(long, value_name = "COUNT")]
    pub snapshot_retention: Option<String>,
    /// Directory for scheduled snapshots, best on another disk [default: snapshots in the data directory, without claims and images]
    #[arg(long, value_name = "DIR")]
    pub snapshot_dir: Option<PathBuf>,
    /// Encrypt snapshots with the passphrase in this file [default: the one that 'sampan snapshot passphrase' prints]
    #[arg(long, value_name = "FILE")]
    pub snapshot_passphrase_file: Option<PathBuf>,
    /// Leave the cluster's keys out of scheduled snapshots
    #[arg(long)]
    pub snapshot_without_keys: bool,
    /// Leave claims, bundles and images out of scheduled snapshots
    #[arg(long)]
    pub snapshot_without_data: bool,
    /// Save claims, bundles and images in scheduled snapshots, which is the default
    #[arg(long, conflicts_with = "snapshot_without_data")]
    pub snapshot_with_data: bool,
    /// Save only the claims in this namespace; repeatable [default: all]
    #[arg(long, value_name = "NAMESPACE", conflicts_with = "snapshot_without_data")]
    pub snapshot_claim_namespace: Vec<String>,
    /// Save only the claims whose labels match this selector [default: all]
    #[arg(long, value_name = "SELECTOR", conflicts_with = "snapshot_without_data")]
    pub snapshot_claim_selector: Option<String>,
    /// If the database is damaged and this is the only server, restore the newest intact snapshot at the start
    #[arg(long)]
    pub snapshot_auto_restore: bool,
    #[command(flatten)]
    pub s3: S3Args,
}

impl SnapshotTargetArgs {
    /// Whether the user has named a place for snapshots.
    #[must_use]
    pub fn has_destination(&self) -> bool {
        self.snapshot_dir.is_some() || self.s3.snapshot_s3_bucket.is_some()
    }
}

/// The position of the bucket's name in requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BucketLookupType {
    /// `https://host/bucket`
    Path,
    /// `https://bucket.host`
    Dns,
}

/// The checksum header of uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ChecksumType {
    /// `x-amz-checksum-sha256`, which buckets with object lock need
    Sha256,
    /// No such header
    None,
}

/// Options for an S3-compatible bucket.
#[derive(Args, Debug, Clone, Default, PartialEq, Eq)]
pub struct S3Args {
    /// Store snapshots in this S3-compatible bucket
    #[arg(long, value_name = "BUCKET")]
    pub snapshot_s3_bucket: Option<String>,
    /// URL of the S3-compatible service [default: AWS']
    #[arg(long, value_name = "URL")]
    pub snapshot_s3_endpoint: Option<String>,
    /// Position of the bucket's name in requests: in the path, or before the service's host (dns)
    /// [default: path]
    #[arg(long, value_enum, value_name = "WHERE")]
    pub snapshot_s3_bucket_lookup_type: Option<BucketLookupType>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long, value_name = "REGION")]
    pub snapshot_s3_region: Option<String>,
    /// Key prefix (folder) within the bucket
    #[arg(long, value_name = "FOLDER")]
    pub snapshot_s3_folder: Option<String>,
    /// S3 access key [default: the environment variable AWS_ACCESS_KEY_ID]
    #[arg(long, value_name = "KEY")]
    pub snapshot_s3_access_key: Option<String>,
    /// S3 secret key [default: the environment variable AWS_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "KEY", conflicts_with = "snapshot_s3_secret_key_file")]
    pub snapshot_s3_secret_key: Option<String>,
    /// File with the S3 secret key
    #[arg(long, value_name = "FILE")]
    pub snapshot_s3_secret_key_file: Option<PathBuf>,
    /// CA certificate (PEM) that verifies the S3 service's certificate
    #[arg(long, value_name = "FILE")]
    pub snapshot_s3_ca: Option<PathBuf>,
    /// Allow an S3 service without TLS
    #[arg(long)]
    pub snapshot_s3_insecure: bool,
    /// Checksum header of uploads: none is for services that refuse it [default: sha256]
    #[arg(long, value_enum, value_name = "KIND")]
    pub snapshot_s3_checksum: Option<ChecksumType>,
}

/// `sampan snapshot`.
#[derive(Args, Debug, Clone)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    pub command: SnapshotCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum SnapshotCommand {
    /// Save the running cluster with its keys, claims, bundles and images; the exit code is 3 if the snapshot is not sound.
    Save {
        /// The file to write, or s3://BUCKET/NAME.
        destination: String,
        /// Overwrite the file if it exists
        #[arg(long)]
        force: bool,
        /// Encrypt the snapshot with the passphrase in this file [default: the one that 'sampan snapshot passphrase' prints]
        #[arg(long, value_name = "FILE")]
        passphrase_file: Option<PathBuf>,
        /// Leave out the cluster's keys: its CAs, and the keys that encrypt Secrets
        #[arg(long)]
        without_keys: bool,
        #[command(flatten)]
        contents: SaveDataArgs,
        #[command(flatten)]
        s3: S3Args,
        #[command(flatten)]
        data: DataDirArgs,
    },
    /// Print the passphrase with which this cluster encrypts its snapshots if you give none. Keep it away from the machine.
    Passphrase {
        #[command(flatten)]
        data: DataDirArgs,
    },
    /// Check and describe a snapshot; the exit code is 3 if it is not sound.
    Status {
        /// The snapshot: a file, or s3://BUCKET/NAME.
        source: String,
        /// File with the snapshot's passphrase [default: the passphrase of the cluster on this machine]
        #[arg(long, value_name = "FILE")]
        passphrase_file: Option<PathBuf>,
        #[command(flatten)]
        s3: S3Args,
        #[command(flatten)]
        data: DataDirArgs,
    },
    /// Replace the database by a snapshot's state, as a new cluster of this server alone; the old database is moved
    /// aside, and the server must be stopped. Keys in an encrypted snapshot are restored to an empty directory. With --claim,
    /// restore only that claim, into the running cluster.
    Restore {
        /// The snapshot: a file, or s3://BUCKET/NAME.
        source: String,
        /// File with the snapshot's passphrase [default: the passphrase of the cluster on this machine]
        #[arg(long, value_name = "FILE")]
        passphrase_file: Option<PathBuf>,
        /// What to do if the keys here differ from the snapshot's [default: restore nothing]
        #[arg(long, value_enum, value_name = "WHAT", conflicts_with = "claim")]
        on_other_keys: Option<OnOtherKeys>,
        #[command(flatten)]
        contents: RestoreDataArgs,
        #[command(flatten)]
        s3: S3Args,
        #[command(flatten)]
        data: DataDirArgs,
    },
}

/// What `sampan snapshot save` adds to the cluster's state.
#[derive(Args, Debug, Clone, Default)]
pub struct SaveDataArgs {
    /// Leave out claims, bundles and images
    #[arg(long)]
    pub without_data: bool,
    /// Save claims, bundles and images, which is the default
    #[arg(long, conflicts_with = "without_data")]
    pub with_data: bool,
    /// Save only the claims in this namespace; repeatable [default: all]
    #[arg(long, value_name = "NAMESPACE", conflicts_with = "without_data")]
    pub claim_namespace: Vec<String>,
    /// Save only the claims whose labels match this selector [default: all]
    #[arg(long, value_name = "SELECTOR", conflicts_with = "without_data")]
    pub claim_selector: Option<String>,
}

/// What `sampan snapshot restore` does with the data of claims.
#[derive(Args, Debug, Clone)]
pub struct RestoreDataArgs {
    /// What to do with claims that have data [default: restore nothing]
    #[arg(long, value_enum, value_name = "WHAT", conflicts_with = "output")]
    pub on_existing_data: Option<OnExistingData>,
    /// The server's directory for claims [default: that of the installed service, else storage in the data directory]
    #[arg(long, value_name = "DIR", conflicts_with = "claim")]
    pub default_local_storage_path: Option<PathBuf>,
    /// Restore only this claim, into the running cluster; its pods are restarted
    #[arg(long, value_name = "NAMESPACE/NAME")]
    pub claim: Option<String>,
    /// Restore it into this claim instead, which is created if it does not exist
    #[arg(long, value_name = "NAMESPACE/NAME", requires = "claim")]
    pub into: Option<String>,
    /// The node for a claim that has no volume yet [default: the one from which it was saved]
    #[arg(long, value_name = "NAME", requires = "claim")]
    pub node: Option<String>,
    /// Write the claim's files to this new or empty directory instead; no cluster is needed
    #[arg(long, value_name = "DIR", requires = "claim", conflicts_with_all = ["into", "node"])]
    pub output: Option<PathBuf>,
}

/// What happens to a claim that has data when a snapshot with that claim is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnExistingData {
    /// Keep its data, and ignore the snapshot's.
    Keep,
    /// Move its data aside, and use the snapshot's.
    Replace,
}

/// What happens to a machine's keys if they differ from the snapshot's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnOtherKeys {
    /// Keep this machine's keys, and ignore the snapshot's.
    Keep,
    /// Move this machine's keys aside with their database, and use the snapshot's.
    Replace,
}
