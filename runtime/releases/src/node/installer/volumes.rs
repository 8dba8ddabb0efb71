//! Stores and removes the images of a release's volumes.

use std::collections::BTreeSet;

use sampan_cri::ImageInfo;
use sampan_images::single_flight::Stage;
use sampan_images::{Libraries, durable};
use sampan_kubelet::paths::Paths;

use super::images::{blocking, image_outcome};
use super::{Installer, room};
use crate::model::calls::install::{Order, Outcome};
use crate::model::package::unpin;

impl Installer {
    pub(super) async fn store_volumes(&self, order: &Order, stage: &Stage) -> Result<(), Outcome> {
        for volume in &order.volumes {
            let unsupported = || Outcome::Failed("this node does not support image volumes".to_owned());
            let held = self.images.volumes().ok_or_else(unsupported)?.status(&volume.pinned).await;
            if held.map_err(image_outcome)?.is_some_and(|held| held.pinned) {
                continue;
            }
            // A volume is downloaded and unpacked, but not compiled, so it takes half of what an image of its size does.
            room::check(&self.data_dir, &self.eviction, volume.size / 2)?;
            let archive = self.file(order, &volume.archive, None, stage).await?;
            let (images, volume) = (self.data_dir.join("images"), volume.clone());
            let download = self.downloads(order).join(volume.archive.hex());
            let is_intact = blocking(move || {
                let volumes = Libraries::open(&images)?.volumes;
                let imported = volumes.import(&volume.pinned, &archive);
                drop(durable::remove(&download));
                // An archive's ID is its digest, and a disk may have changed it since it was verified.
                let is_intact = imported?.id == volume.archive.to_string();
                if !is_intact {
                    volumes.remove(&volume.pinned)?;
                }
                Ok(is_intact)
            });
            if !is_intact.await? {
                return Err(Outcome::Failed(
                    "the stored files of a volume are damaged; apply the bundle again".to_owned(),
                ));
            }
        }
        Ok(())
    }

    pub(super) async fn remove_unneeded_volumes(
        &self,
        order: &Order,
        keep: &BTreeSet<String>,
    ) -> Result<(), Outcome> {
        let Some(volumes) = self.images.volumes() else { return Ok(()) };
        let paths = Paths::new(&self.data_dir.join("kubelet"));
        let mounted = blocking(move || Ok(sampan_kubelet::volumes::image::in_use(&paths))).await?;
        for image in volumes.list().await.map_err(image_outcome)? {
            if is_unneeded(&image, &order.release, keep) && !mounted.iter().any(|hex| image.id.ends_with(hex))
            {
                volumes.remove(&image.id).await.map_err(image_outcome)?;
            }
        }
        Ok(())
    }
}

/// Whether all tags of an image are those of versions that the release no longer keeps. It is removed with all its names.
fn is_unneeded(image: &ImageInfo, release: &str, keep: &BTreeSet<String>) -> bool {
    let mut tags = image.names.iter().filter(|name| !name.contains('@')).peekable();
    tags.peek().is_some() && tags.all(|name| unpin(name, release).is_some() && !keep.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_removed_only_if_nobody_else_names_it() {
        let keep = BTreeSet::from(["a:1.shop.111111111111".to_owned()]);
        for (names, expected) in [
            (&["a:1.shop.000000000000", "a@sha256:0"][..], true),
            (&["a:1.shop.111111111111"], false),
            (&["a:1.shop.000000000000", "a:1.other.000000000000"], false),
            (&["a:1.shop.000000000000", "mine:1"], false),
            (&["a@sha256:0"], false),
        ] {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let (id, handler) = (String::new(), String::new());
            let image = ImageInfo { id, names, digests: Vec::new(), size_bytes: 0, handler, pinned: true };
            assert_eq!(is_unneeded(&image, "shop", &keep), expected, "{:?}", image.names);
        }
    }
}
