//! The Linux images of `sampan image`. They are in the container runtime that the node uses, while that runs.

use std::path::Path;

use sampan_cri::ImageInfo;
use sampan_node::linux::import::ImageFile;
use sampan_node::linux::installed::Installed;
use sampan_node::linux::installed_images;

use sampan_base::error::{CommandError, WithContext};
use sampan_base::features::LINUX_CONTAINERS;
use sampan_base::runtime::current_thread;

/// Imports an image, and returns its ID. `refusal` says why it is none for WebAssembly, and stands if it is none for Linux either.
pub(crate) fn import(
    data_dir: &Path,
    name: &str,
    file: &Path,
    refusal: CommandError,
) -> Result<String, CommandError> {
    if Installed::read(data_dir).is_none() || !LINUX_CONTAINERS.is_built {
        return Err(refusal);
    }
    current_thread()?.block_on(async {
        let image = match ImageFile::read(name, file, &data_dir.join("runtime")).await {
            Ok(image) => image,
            Err(error) => {
                return Err(CommandError::caused(format!("{refusal}; nor is it a Linux image"), error));
            }
        };
        let stopped = || {
            CommandError::new(
                "a Linux image goes into the cluster's containerd, which does not run; start it first",
            )
        };
        Ok(image.load(&*installed_images(data_dir).ok_or_else(stopped)?).await?.id)
    })
}

pub(crate) fn list(data_dir: &Path) -> Result<Vec<ImageInfo>, CommandError> {
    current_thread()?.block_on(async {
        let Some(images) = installed_images(data_dir) else { return Ok(Vec::new()) };
        images.list().await.with_context(|| "failed to list the Linux images".to_owned())
    })
}

pub(crate) fn has(data_dir: &Path, name: &str) -> Result<bool, CommandError> {
    current_thread()?.block_on(async {
        let Some(images) = installed_images(data_dir) else { return Ok(false) };
        Ok(images.status(name).await.is_ok_and(|found| found.is_some()))
    })
}

/// Returns a line for each name. The runtime removes an image with all its names.
pub(crate) fn remove(data_dir: &Path, names: &[String]) -> Result<String, CommandError> {
    current_thread()?.block_on(async {
        let mut text = String::new();
        for name in names {
            let images = installed_images(data_dir)
                .ok_or_else(|| CommandError::new("the container runtime has stopped"))?;
            images.remove(name).await.with_context(|| format!("failed to remove {name}"))?;
            text.push_str(name);
            text.push('\n');
        }
        Ok(text)
    })
}
