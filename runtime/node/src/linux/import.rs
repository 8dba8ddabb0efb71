//! Imports a Linux image from a file into the container runtime.

use std::path::Path;

use sampan_cri::{ImageInfo, ImageLoader, WriteArchive};
use sampan_images::LinuxImage;

use sampan_base::error::{CommandError, WithContext};

/// A Linux image that was read from a file.
#[derive(Debug)]
pub struct ImageFile {
    image: LinuxImage,
    blobs: tempfile::TempDir,
}

impl ImageFile {
    /// Reads an OCI layout, an archive of one, or what `docker save` has written. Its blobs are copied below `scratch`.
    ///
    /// # Errors
    /// When the file is damaged, or has no Linux image.
    pub async fn read(name: &str, file: &Path, scratch: &Path) -> Result<Self, CommandError> {
        let failed = || format!("failed to read {}", file.display());
        let blobs = tempfile::tempdir_in(scratch).with_context(failed)?;
        let image = LinuxImage::import(name, file, &[], blobs.path()).await.with_context(failed)?;
        Ok(Self { image, blobs })
    }

    /// Loads the image into a runtime, unless that has it already.
    ///
    /// # Errors
    /// When it is for another processor, or the runtime refuses it.
    pub async fn load(self, runtime: &dyn ImageLoader) -> Result<ImageInfo, CommandError> {
        let Self { image, blobs } = self;
        let Some(id) = image.for_this_machine().map(|platform| platform.id.to_string()) else {
            let platforms: Vec<_> = image.platforms.iter().map(|one| one.platform.as_str()).collect();
            return Err(CommandError::new(format!(
                "the image is for {}, and this machine runs {}",
                platforms.join(", "),
                sampan_util::architecture::image_platform()
            )));
        };
        let name = image.name.clone();
        let archive: WriteArchive = Box::new(move |to| image.write_archive(blobs.path(), to));
        runtime.load(&name, &id, archive).await.map_err(|error| CommandError::new(error.to_string()))
    }
}
