//! The files that configure a built-in image: noticing an edit, decoding their text, and keeping a copy of their last
//! valid version. What is valid, and the format of the copy, are each image's own.

mod backup;
mod mounted;
mod text;

pub use self::backup::{Backup, Policy};
pub use self::mounted::{CHECK_INTERVAL, Entry, MAX_BYTES, Stamp, read};
pub use self::text::{decode, utf8};
