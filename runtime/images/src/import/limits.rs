//! Size limits for data from registries and files.

/// The size of a manifest, an index or a configuration, in bytes.
pub(crate) const DOCUMENT: u64 = 4 << 20;
/// The size of a module, in bytes.
pub(crate) const MODULE: u64 = 512 << 20;
/// The size of all files from one archive or layer, in bytes.
pub(super) const UNPACKED: u64 = 8 << 30;
/// The number of files in one archive or layer.
pub(super) const FILES: usize = 200_000;
/// The number of components of a Spin application.
pub(super) const COMPONENTS: usize = 128;
/// The number of its triggers.
pub(super) const TRIGGERS: usize = 1024;
/// The depth of nested indexes.
pub(super) const DEPTH: usize = 4;
/// The number of entries in an index and in all that it refers to.
pub(super) const INDEX_ENTRIES: usize = 10_000;
