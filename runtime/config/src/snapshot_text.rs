//! Converts the command line's options for snapshots to the settings of `sampan-backup`.

use sampan_backup::{BucketLookup, Origin, PlainHttp, S3Text, Secret, SettingsText, UploadChecksum};

use crate::args::{BucketLookupType, ChecksumType, S3Args, SnapshotTargetArgs};

/// The settings of a server's scheduled snapshots.
pub fn of_server(args: &SnapshotTargetArgs) -> SettingsText {
    SettingsText {
        schedule: args.snapshot_schedule.clone(),
        retention: args.snapshot_retention.clone(),
        dir: args.snapshot_dir.clone(),
        passphrase_file: args.snapshot_passphrase_file.clone(),
        s3: s3(&args.s3),
    }
}

/// The settings of the snapshot that a command works with.
pub fn of_command(s3_args: &S3Args) -> SettingsText {
    SettingsText { s3: s3(s3_args), ..SettingsText::default() }
}

fn s3(args: &S3Args) -> S3Text {
    S3Text {
        endpoint: args.snapshot_s3_endpoint.clone(),
        bucket: args.snapshot_s3_bucket.clone(),
        lookup: match args.snapshot_s3_bucket_lookup_type {
            Some(BucketLookupType::Dns) => BucketLookup::Host,
            Some(BucketLookupType::Path) | None => BucketLookup::Path,
        },
        region: args.snapshot_s3_region.clone(),
        folder: args.snapshot_s3_folder.clone(),
        access_key: args.snapshot_s3_access_key.clone().map(Secret::new),
        secret_key: args.snapshot_s3_secret_key.clone().map(Secret::new),
        secret_key_file: args.snapshot_s3_secret_key_file.clone(),
        ca: args.snapshot_s3_ca.clone(),
        plain_http: if args.snapshot_s3_insecure { PlainHttp::Allow } else { PlainHttp::Refuse },
        checksum: match args.snapshot_s3_checksum {
            Some(ChecksumType::None) => UploadChecksum::None,
            Some(ChecksumType::Sha256) | None => UploadChecksum::Sha256,
        },
        data_plan: None,
    }
}

/// The origin that is recorded in a snapshot.
pub fn origin(cluster: String, node: &str) -> Origin {
    Origin { cluster, node: node.to_owned(), version: env!("CARGO_PKG_VERSION").to_owned() }
}
