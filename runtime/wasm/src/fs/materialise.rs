//! Creates the files and directories of a [`Plan`] on disk, and the [`Tree`] of them. Blocking.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::builder::{Builder, private_entry};
use super::furnish::furnish;
use super::plan::{Plan, Root};
use super::{Mounter, NameFiles, Tree};

/// What a container's tree has beside its mounts.
pub(crate) struct Contents {
    /// An archive with the initial content of the root directory.
    pub image: Option<PathBuf>,
    /// The directory of that archive that cannot be changed.
    pub read_only_directory: Option<String>,
    pub working_dir: String,
    pub name_files: NameFiles,
    /// Whether it gets what the toolbox's scripts expect.
    pub is_furnished: bool,
}

/// Creates a container's files in its private directory. Existing files are kept, so the call can be repeated.
///
/// # Errors
/// When a host path does not exist any more or a directory cannot be made.
pub(crate) fn materialise(plan: &Plan, contents: &Contents, mut mounter: Mounter) -> io::Result<Tree> {
    let own = &mut mounter.own;
    fs::create_dir_all(&own.directory)?;
    // The paths of volumes have no links.
    own.directory = own.directory.canonicalize()?;
    own.small_files = own.small_files.as_deref().map(Path::canonicalize).transpose()?;
    let root = match &plan.root {
        // It hides the image's files.
        Root::Mounted(entry) => entry.clone(),
        Root::Writable | Root::ReadOnly => {
            if let Some(archive) = &contents.image {
                unpack(archive, contents, &own.directory)?;
            }
            private_entry(&own.directory, "/", plan.root == Root::ReadOnly)?
        }
    };

    let mut builder = Builder::new(&mounter, plan, &root, &contents.working_dir)?;
    builder.add_standard_directories(plan)?;
    // A volume at that path or at `/` hides the image's directory.
    if let Some(path) = &contents.read_only_directory
        && !plan.entries().any(|entry| Path::new(path).starts_with(&entry.guest))
    {
        builder.mount_directory(&private_entry(&mounter.own.directory, path, true)?, None)?;
    }
    for entry in &plan.directories {
        builder.mount_directory(entry, Some(entry.guest.clone()))?;
    }
    for entry in &plan.files {
        builder.mount_file(entry)?;
    }
    // In a read-only volume that lacks it, only relative paths fail.
    drop(builder.tree.create_directories(contents.working_dir.as_ref()));
    contents.name_files.write(&mut builder)?;
    if contents.is_furnished {
        furnish(&builder.tree);
    }
    if let Some(scratch) = &mounter.own.scratch {
        scratch.mark_complete();
    }
    Ok(builder.tree)
}

/// Unpacks an image's files as the root directory.
fn unpack(archive: &Path, contents: &Contents, own: &Path) -> io::Result<()> {
    let root = own.join("root");
    if root.exists() {
        return Ok(());
    }
    // The directory gets its name only when it is complete, because an existing one is not unpacked again.
    let making = own.join("unpacking");
    let _ = fs::remove_dir_all(&making);
    fs::create_dir_all(&making)?;
    let reader = zstd::stream::read::Decoder::new(fs::File::open(archive)?)?;
    let mut reader = sampan_images::TarReader::new(reader);
    if contents.read_only_directory.is_some() {
        // Such an archive has the same time in each version, so a web server would tell clients that a changed file is unchanged.
        reader = reader.without_times();
    }
    // `unpack` does not write through links that lead out of the directory.
    reader.unpack(&making)?;
    fs::rename(&making, &root)
}
