//! Imports the images that a project has built into the node.

use std::path::Path;

use sampan_base::error::CommandError;
use sampan_cri::ImageLoader;
use sampan_images::{Libraries, blocking};
use sampan_node::linux::import::ImageFile;

use crate::sources::{ImageUse, Module};

/// `images` is the directory of the node's own images.
pub(super) async fn import(
    module: &Module,
    images: &Path,
    linux: Option<&dyn ImageLoader>,
) -> Result<(), CommandError> {
    let (Module { image, source, used_as, .. }, images) = (module.clone(), images.to_owned());
    let imported = match used_as {
        ImageUse::Linux => return import_linux(module, &images, linux).await,
        ImageUse::WebAssembly => {
            blocking(move || Libraries::open(&images)?.programs.import_from(&image, &source).map(drop)).await
        }
        ImageUse::Volume => {
            blocking(move || {
                // The tag has the hash of the files, and a model is slow to unpack.
                let volumes = Libraries::open(&images)?.volumes;
                if volumes.find(&image)?.is_none() {
                    volumes.import(&image, &source.file)?;
                }
                Ok(())
            })
            .await
        }
    };
    imported.map_err(|error| CommandError::new(error.full()))
}

async fn import_linux(
    module: &Module,
    scratch: &Path,
    runtime: Option<&dyn ImageLoader>,
) -> Result<(), CommandError> {
    let runtime = runtime.ok_or_else(|| {
        CommandError::new("a Linux image needs containerd, which 'sampan dev --linux' starts without root")
    })?;
    if matches!(runtime.status(&module.image).await, Ok(Some(_))) {
        return Ok(());
    }
    ImageFile::read(&module.image, &module.source.file, scratch).await?.load(runtime).await.map(drop)
}
