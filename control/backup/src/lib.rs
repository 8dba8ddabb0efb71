//! Backups of the store: a file format around its snapshot (hashed, perhaps sealed), files and
//! S3 objects, schedules and retention.
//!
//! [`save`] makes one from a running store, [`status`] says what one is and whether it is whole,
//! [`open`] gives the snapshot within for [`sampan_store::Storage::restore`]; [`Runner`] makes
//! them by schedule.

mod destination;
mod error;
mod format;
mod key_files;
mod memory;
mod name;
mod open;
mod save;
mod schedule;
mod secret;
mod settings;
pub mod shared_file;

pub use destination::{
    Bucket, BucketLookup, BucketSettings, DataPlan, Destination, Existing, Location, PlainHttp,
    UploadChecksum,
};
pub use error::BackupError;
pub use format::{Piece, Shape, Summary};
pub use key_files::KeyFiles;
pub use name::BackupName;
pub use open::{Contents, Listed, PartsReader, list, open, open_stream, status, status_stream};
pub use save::{Attempt, Origin, Parts, SaveOptions, Seal, save, save_stream, save_with_parts};
pub use schedule::{
    Catalog, Clock, KeySource, Observer, Outcome, PartsSource, Prepared, Required, Retention, Runner,
    Schedule, Stored, is_incomplete,
};
pub use secret::{Cost, Passphrase, Secret};
pub use settings::{Environment, S3Text, Settings, SettingsText};
