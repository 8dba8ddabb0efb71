//! Fulfils an order. A file comes from this machine's store of bundles if that has it, else from a server.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sampan_cri::{ImageError, ImageInfo, ImageService as _, Progress};
use sampan_engine::ImageStore;
use sampan_engine::artifact::{ArtifactError, Target, has_own_code};
use sampan_images::single_flight::Stage;
use sampan_images::{
    Digest, ImageDescription, ImageKind, Libraries, LibraryError, LinuxImage, Reference, durable,
};
use sampan_util::error::chain;

use super::{Installer, room};
use crate::machine::{self, store};
use crate::model::calls::install::{Order, Outcome, Task};
use crate::model::package::{Content, Image, unpin, users};

/// The handler of the Linux runtime's images.
const LINUX: &str = "oci";

pub(super) fn image_outcome(error: ImageError) -> Outcome {
    match error {
        ImageError::Unsupported { .. } | ImageError::InvalidName { .. } => Outcome::Failed(error.to_string()),
        _ => Outcome::Working(error.to_string()),
    }
}

/// The size of a file; 0 if it is missing.
fn file_size(path: &Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.len())
}

/// Runs work on the node's images on a thread that may block.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LibraryError> + Send + 'static,
) -> Result<T, Outcome> {
    let result = machine::blocking(work).await.map_err(|error| Outcome::Working(error.to_string()))?;
    result.map_err(|error| Outcome::Working(chain(&error)))
}

impl Installer {
    /// The directory of the files that were downloaded for a release. Those of Linux images stay, so that the next
    /// release needs only its new layers.
    pub(super) fn downloads(&self, order: &Order) -> PathBuf {
        self.data_dir.join("runtime/releases/files").join(&order.release)
    }

    /// Returns the plain names that have other content here.
    pub(super) async fn execute(&self, order: &Order, stage: &Stage) -> Result<Vec<String>, Outcome> {
        let new = if order.task == Task::Stage { self.missing_images(order).await? } else { Vec::new() };
        if !new.is_empty() {
            room::check(&self.data_dir, &self.eviction, new.iter().map(|image| image.size).sum())?;
        }
        for image in &order.images {
            Box::pin(self.store(order, image, &image.pinned, stage)).await?;
        }
        Box::pin(self.store_volumes(order, stage)).await?;
        // A pod that waits for a plain name must find the code with it.
        Box::pin(self.adopt_code(order, stage)).await?;
        let mut taken = Vec::new();
        for image in &order.images {
            let holder = self.images.status(&image.name).await.map_err(image_outcome)?;
            if assigns_plain_name(order, image, holder.as_ref()) {
                Box::pin(self.store(order, image, &image.name, stage)).await?;
            } else if holder.is_some() && !image.name.contains('@') {
                taken.push(image.name.clone());
            }
        }
        match &order.task {
            Task::Stage => self.compile(order, stage).await?,
            Task::Tag => {}
            Task::Settle { keep } => {
                self.remove_unneeded(order, keep).await?;
                self.remove_unneeded_volumes(order, keep).await?;
            }
        }
        if !new.is_empty()
            && let Err(full) = room::check(&self.data_dir, &self.eviction, 0)
        {
            // They have taken more than was expected, and the running release needs the space.
            let held =
                self.images.list().await.map_err(image_outcome)?.into_iter().flat_map(|image| image.names);
            let is_new = |name: &String| {
                new.iter()
                    .any(|image| image.pinned == *name || (image.name == *name && !taken.contains(name)))
            };
            let keep = held.filter(|name| !is_new(name)).collect();
            new.iter().for_each(|image| self.discard_image(image));
            self.remove_unneeded(order, &keep).await?;
            return Err(full);
        }
        Ok(taken)
    }

    /// Delays the next download of an image that is removed unused. The files of a Linux image stay.
    fn discard_image(&self, image: &Image) {
        if let Content::Wasm { blobs, .. } = &image.content {
            blobs.iter().for_each(|blob| self.servers.discard_download(blob, image.size));
        }
    }

    /// The images of an order whose content the node does not have yet.
    async fn missing_images<'a>(&self, order: &'a Order) -> Result<Vec<&'a Image>, Outcome> {
        let mut lacking = Vec::new();
        for image in &order.images {
            let id = match &image.content {
                Content::Wasm { description, .. } => Some(description.id),
                Content::Linux(linux) => linux.for_this_machine().map(|platform| platform.id),
            };
            let plain = self.images.status(&image.name).await.map_err(image_outcome)?;
            let is_imported = plain.is_some_and(|held| Some(held.id) == id.map(|id| id.to_string()));
            if !is_imported && self.images.status(&image.pinned).await.map_err(image_outcome)?.is_none() {
                lacking.push(image);
            }
        }
        Ok(lacking)
    }

    async fn store(&self, order: &Order, image: &Image, name: &str, stage: &Stage) -> Result<(), Outcome> {
        match &image.content {
            Content::Wasm { description, .. } => {
                Box::pin(self.store_wasm(order, name, description, stage)).await
            }
            Content::Linux(linux) => Box::pin(self.store_linux(order, name, linux, stage)).await,
        }
    }

    /// The path of the file with this digest, after downloading it if the machine lacks it.
    pub(super) async fn file(
        &self,
        order: &Order,
        digest: &Digest,
        base: Option<&Path>,
        stage: &Stage,
    ) -> Result<PathBuf, Outcome> {
        let directory = self.downloads(order);
        let (stored, output) = (store(&self.data_dir).blob(digest), directory.join(digest.hex()));
        if let Some(present) = [&stored, &output].into_iter().find(|path| path.is_file()) {
            return Ok(present.clone());
        }
        let failed = |why: String| Outcome::Working(format!("failed to get the file {digest}: {why}"));
        sampan_util::file::make_private_dir(&directory).map_err(|error| failed(error.to_string()))?;
        self.servers
            .download(digest, base, &output, stage)
            .await
            .map_err(|error| failed(error.to_string()))?;
        Ok(output)
    }

    async fn store_wasm(
        &self,
        order: &Order,
        name: &str,
        image: &ImageDescription,
        stage: &Stage,
    ) -> Result<(), Outcome> {
        let held = self.wasm.status(name).await.map_err(image_outcome)?;
        if held.is_some_and(|held| held.id == image.id.to_string() && held.pinned) {
            return Ok(());
        }
        let name: Reference =
            name.parse().map_err(|error| Outcome::Failed(format!("image {name}: {error}")))?;
        let (directory, wanted) = (self.data_dir.join("images"), (name.clone(), image.clone()));
        let (libraries, missing) = blocking(move || {
            let libraries = Libraries::open(&directory)?;
            // Only volumes use the directory for bases.
            let missing = libraries.missing(ImageKind::Program, &wanted.0, &wanted.1, &directory)?;
            Ok((libraries, missing))
        })
        .await?;
        let mut files = HashMap::new();
        for missing in missing {
            files
                .insert(missing.part, self.file(order, &missing.part, missing.base.as_deref(), stage).await?);
        }
        let (image, downloads, servers) = (image.clone(), self.downloads(order), Arc::clone(&self.servers));
        blocking(move || {
            let downloaded = files.iter().filter(|(_, file)| file.starts_with(&downloads));
            let downloaded: Vec<_> =
                downloaded.map(|(digest, file)| (digest, file, file_size(file))).collect();
            let stored = libraries.store(ImageKind::Program, &name, &image, &|part| {
                files.get(part).cloned().unwrap_or_default()
            });
            // After an error they may be damaged, or the disk needs their space.
            for (digest, file, size) in downloaded {
                if stored.is_err() {
                    servers.discard_download(digest, size);
                }
                drop(durable::remove(file));
            }
            stored?;
            // As an import, the image is neither collected nor looked for in a registry.
            libraries.programs.copy_image_from(&libraries.programs, &name.to_string()).map(drop)
        })
        .await
    }

    async fn store_linux(
        &self,
        order: &Order,
        name: &str,
        image: &LinuxImage,
        stage: &Stage,
    ) -> Result<(), Outcome> {
        let lacking = |what: &str| Outcome::Failed(format!("image {} {what}", image.name));
        let load = self.load_linux.as_ref().ok_or_else(|| lacking("needs a runtime for Linux containers"))?;
        let platform = image.for_this_machine().ok_or_else(|| lacking("is not for this node's processor"))?;
        if self
            .images
            .status(name)
            .await
            .map_err(image_outcome)?
            .is_some_and(|held| held.id == platform.id.to_string())
        {
            return Ok(());
        }
        let store = store(&self.data_dir);
        let mut directory = store.blob(&platform.manifest).parent().map(Path::to_owned).unwrap_or_default();
        if !platform.blobs.iter().all(|blob| store.blob(blob).is_file()) {
            directory = self.downloads(order);
            for blob in &platform.blobs {
                let (file, wanted) = (self.file(order, blob, None, stage).await?, directory.join(blob.hex()));
                if !wanted.exists() {
                    let linked = sampan_util::file::make_private_dir(&directory)
                        .and_then(|()| std::fs::hard_link(&file, &wanted));
                    linked.map_err(|error| {
                        Outcome::Working(format!("failed to link {}: {error}", file.display()))
                    })?;
                }
            }
        }
        load(LinuxImage { name: name.to_owned(), ..image.clone() }, directory).await.map_err(image_outcome)
    }

    /// Takes the bundle's compiled code for this machine, where the node has none. Code that does not fit is skipped.
    async fn adopt_code(&self, order: &Order, stage: &Stage) -> Result<(), Outcome> {
        let Some(target) = Target::of_this_node() else { return Ok(()) };
        for code in &order.code {
            let (images, module) = (self.data_dir.join("images"), code.module);
            let library = self.wasm.library().clone();
            let is_lacking =
                move || Ok(library.module(&module)?.is_some() && !has_own_code(&images, &module));
            if code.variant != target.variant() || !blocking(is_lacking).await? {
                continue;
            }
            let (file, expected) = (self.file(order, &code.file, None, stage).await?, code.file);
            let download = self.downloads(order).join(code.file.hex());
            let size = file_size(&download);
            // The node will run this as native code, and a disk may have changed it since it was verified.
            let checked = file.clone();
            let found = move || {
                Ok(std::fs::File::open(checked).and_then(|mut file| Digest::of_reader(&mut file)).ok())
            };
            let adopted = match blocking(found).await? {
                Some((digest, _)) if digest == expected => {
                    adopt_code(&self.wasm, &code.module, &file, code.is_compressed).await
                }
                _ => Err(ArtifactError::Incompatible("its file is damaged".to_owned())),
            };
            if adopted.is_err() {
                self.servers.discard_download(&code.file, size);
            }
            drop(durable::remove(&download));
            match adopted {
                Ok(()) => {}
                Err(ArtifactError::Incompatible(why)) => {
                    tracing::warn!(
                        release = order.release,
                        why,
                        "the bundle's compiled code does not fit this node; compiling"
                    );
                }
                Err(error) => return Err(Outcome::Working(sampan_util::error::chain(&error))),
            }
        }
        Ok(())
    }

    async fn compile(&self, order: &Order, stage: &Stage) -> Result<(), Outcome> {
        for name in &order.others {
            let is_absent = self.images.status(name).await.map_err(image_outcome)?.is_none();
            if !is_absent || sampan_api::images::stand_in(name).is_some() {
                continue;
            }
            // At the data cap its pods could not get it either, and the version would count as failed.
            let check_cap = || {
                self.servers
                    .check_allowance()
                    .map_err(|wait| Outcome::Working(format!("image {name}: {wait}")))
            };
            check_cap()?;
            // Its pods may have credentials, or get it from a server; if they fail too, the release does not get ready.
            if let Err(error) = self.images.pull(name, &[]).await {
                check_cap()?;
                tracing::info!(release = order.release, %error, "failed to pull an image ahead of its pods");
            }
        }
        stage.set(Progress::Compiling { done: 0, total: 0 });
        let names: Vec<&String> =
            order.images.iter().map(|image| &image.pinned).chain(&order.others).collect();
        for name in names {
            if let Some(held) = self.wasm.status(name).await.map_err(image_outcome)? {
                self.prepare(name, &held.id).await?;
            }
        }
        Ok(())
    }

    async fn prepare(&self, name: &str, id: &str) -> Result<(), Outcome> {
        match self.wasm.load(id).await {
            Ok(_) => Ok(()),
            Err(ArtifactError::OutOfMemory { needed, spare }) if ArtifactError::is_beyond_machine(needed) => {
                Err(Outcome::Failed(format!(
                    "this device cannot compile image {name}, which takes about {} MiB, and it can spare {} MiB; make the bundle \
                     with compiled code, by `devices` in sampan.yaml or by --compile-for, and with sampan {}",
                    needed >> 20,
                    spare >> 20,
                    env!("CARGO_PKG_VERSION")
                )))
            }
            Err(error @ ArtifactError::Refused(_)) => {
                Err(Outcome::Failed(format!("image {name} cannot run: {}", chain(&error))))
            }
            Err(error) => Err(Outcome::Working(format!("image {name}: {}", chain(&error)))),
        }
    }

    async fn remove_unneeded(&self, order: &Order, keep: &BTreeSet<String>) -> Result<(), Outcome> {
        for image in self.images.list().await.map_err(image_outcome)? {
            for name in unneeded(&image, &order.release, keep) {
                self.images.remove(&name).await.map_err(image_outcome)?;
            }
        }
        let directory = self.downloads(order);
        for name in durable::names(&directory).unwrap_or_default() {
            if !name.to_str().and_then(Digest::from_hex).is_some_and(|digest| order.has_file(&digest)) {
                drop(durable::remove(&directory.join(name)));
            }
        }
        Ok(())
    }
}

/// Copies a bundle's file of compiled code into a node's cache.
///
/// # Errors
/// Those of [`ImageStore::adopt_code`].
pub async fn adopt_code(
    store: &ImageStore,
    module: &Digest,
    file: &Path,
    is_compressed: bool,
) -> Result<(), ArtifactError> {
    if !is_compressed {
        return store.adopt_code(module, file).await;
    }
    let (compressed, directory) = (file.to_owned(), sampan_util::file::parent(file).to_owned());
    let decompress = move || {
        let mut code = tempfile::NamedTempFile::new_in(directory)?;
        io::copy(&mut sampan_bundle::decompress(File::open(compressed)?)?, &mut code)?;
        Ok(code)
    };
    let code = machine::blocking(decompress).await.map_err(io::Error::other).flatten();
    let failed =
        |error| ArtifactError::Cache { operation: "unpacking the bundle's code", source: Arc::new(error) };
    store.adopt_code(module, code.map_err(failed)?.path()).await
}

/// Whether an order gives an image its plain name, which `holder` has on the node.
fn assigns_plain_name(order: &Order, image: &Image, holder: Option<&ImageInfo>) -> bool {
    let is_used = !order.pinned.contains(&image.name);
    let Some(holder) = holder else { return is_used || order.task != Task::Stage };
    if holder.names.contains(&image.pinned) {
        return true;
    }
    let users = users(&image.name, &holder.names);
    match order.task {
        Task::Stage => false,
        Task::Tag => true,
        Task::Settle { .. } if is_used => true,
        // Other programs may use the Linux runtime, and the names there.
        Task::Settle { .. } if users.is_empty() => holder.handler != LINUX,
        Task::Settle { .. } => users.iter().all(|user| *user == order.release),
    }
}

/// The names of an image that a release has given it and no longer needs.
fn unneeded(image: &ImageInfo, release: &str, keep: &BTreeSet<String>) -> Vec<String> {
    let pinned = image.names.iter().filter(|name| !keep.contains(*name));
    // The plain name goes first: only the pinned one tells whose it is.
    let own = pinned.filter_map(|name| Some([unpin(name, release)?.to_owned(), name.clone()])).flatten();
    let is_shared = |name: &str| users(name, &image.names).iter().any(|user| *user != release);
    let own: Vec<String> =
        own.filter(|name| image.names.contains(name) && !keep.contains(name) && !is_shared(name)).collect();
    match image.handler.as_str() {
        // That runtime removes an image with all its names.
        LINUX if !own.is_empty() && image.names.iter().all(|name| own.contains(name)) => {
            vec![image.id.clone()]
        }
        LINUX => Vec::new(),
        _ => own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_name_moves_only_after_success_and_never_away_from_others() {
        const NEW: &str = "a:1.shop.111111111111";
        let linux = LinuxImage { name: "a:1".into(), digest: Digest::of(b"a"), platforms: Vec::new() };
        let image = Image { name: "a:1".into(), pinned: NEW.into(), content: Content::Linux(linux), size: 0 };
        let settle = || Task::Settle { keep: BTreeSet::new() };
        for (task, is_pinned, holder, expected) in [
            (Task::Stage, false, None, true),
            (Task::Stage, true, None, false),
            (Task::Stage, false, Some(NEW), true),
            (Task::Stage, false, Some("mine:1"), false),
            (settle(), false, Some("mine:1"), true),
            (settle(), true, Some("mine:1"), false),
            (settle(), true, Some("a:1.shop.000000000000"), true),
            (settle(), true, Some("a:1.other.000000000000"), false),
        ] {
            let order = Order {
                release: "shop".into(),
                task,
                images: Vec::new(),
                volumes: Vec::new(),
                pinned: is_pinned.then(|| image.name.clone()).into_iter().collect(),
                others: Vec::new(),
                code: Vec::new(),
            };
            let holder = holder.map(|name| ImageInfo {
                id: "id".into(),
                names: vec!["a:1".into(), name.into()],
                digests: Vec::new(),
                size_bytes: 0,
                handler: LINUX.into(),
                pinned: false,
            });
            assert_eq!(assigns_plain_name(&order, &image, holder.as_ref()), expected, "{order:?} {holder:?}");
        }
    }

    #[test]
    fn only_a_releases_own_unneeded_names_are_removed() {
        const OLD: &str = "a:1.shop.000000000000";
        let keep = BTreeSet::from(["a:2".to_owned(), "a:2.shop.111111111111".to_owned()]);
        for (handler, names, removed) in [
            ("wasm", vec![OLD, "a:1", "mine:1"], vec!["a:1", OLD]),
            ("wasm", vec!["a:2.shop.111111111111", "a:2"], vec![]),
            ("wasm", vec!["a:2.shop.000000000000", "a:2"], vec!["a:2.shop.000000000000"]),
            ("wasm", vec!["a:1.other.000000000000", "a:1"], vec![]),
            ("wasm", vec![OLD, "a:1.other.000000000000", "a:1"], vec![OLD]),
            (LINUX, vec![OLD], vec!["id"]),
            (LINUX, vec![OLD, "a:1"], vec!["id"]),
            (LINUX, vec![OLD, "mine:1"], vec![]),
            (LINUX, vec![], vec![]),
        ] {
            let image = ImageInfo {
                id: "id".into(),
                names: names.iter().map(ToString::to_string).collect(),
                digests: Vec::new(),
                size_bytes: 0,
                handler: handler.into(),
                pinned: false,
            };
            assert_eq!(unneeded(&image, "shop", &keep), removed, "{names:?}");
        }
    }
}
