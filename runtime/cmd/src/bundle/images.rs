//! The images of a new bundle, of both kinds, and their compiled code.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sampan_bundle::{Contents, IMAGES, LINUX, LinuxImage, VOLUMES};
use sampan_cri::{ImageError, ImageService as _};
use sampan_images::{
    Digest, ImageSource, Library, LibraryError, Puller, Registry, StoredImage, VolumeLibrary, VolumeStore,
};

use super::code::{self, Targets};
use super::{Failure, print_notice};
use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::MakeArgs;
use sampan_dev::sources::Content;

/// An image in the bundle's directory.
enum Packed {
    Wasm(Box<StoredImage>),
    Linux(LinuxImage),
    /// It is part of every program, and only its code is packed.
    BuiltIn(Box<StoredImage>),
}

/// The places from which images are taken, and to which they are copied.
struct Packer<'a> {
    given: BTreeMap<String, ImageSource>,
    own: Option<Arc<Library>>,
    registry: Arc<Registry>,
    /// A library for pulls, so that the bundle's has only imported images and nothing else.
    pulled: Arc<Library>,
    library: Library,
    linux: PathBuf,
    platforms: &'a [String],
}

/// Copies all images that the manifests name into a bundle's directory, compiles them, and lists both in `contents`.
pub(super) async fn pack_all(
    args: &MakeArgs,
    content: &Content,
    targets: &Targets,
    directory: &Path,
    contents: &mut Contents,
) -> Result<(), CommandError> {
    let cannot = || "the images cannot be packed".to_owned();
    let mut given = BTreeMap::new();
    for option in &args.image {
        let wrong = || CommandError::new(format!("--image {option}: must be NAME=FILE"));
        let (name, file) = option.split_once('=').ok_or_else(wrong)?;
        given.entry(name.to_owned()).or_insert_with(|| ImageSource::new(file));
    }
    let (wanted, volumes) = image_names(content, &given)?;
    for module in &content.modules {
        given.entry(module.image.clone()).or_insert_with(|| module.source.clone());
    }
    let own = super::own_data_dir(&args.data).map(|path| path.join("images"));
    let scratch = tempfile::tempdir().with_context(cannot)?;
    let packer = Packer {
        given,
        own: own.filter(|path| path.exists()).and_then(|path| open_own(&path)).map(Arc::new),
        registry: Arc::new(super::registries(args.private_registry.as_deref(), &args.data).client()),
        pulled: Arc::new(Library::open(scratch.path()).with_context(cannot)?),
        library: Library::open(&directory.join(IMAGES)).with_context(cannot)?,
        linux: directory.join(LINUX),
        platforms: &targets.platforms,
    };
    fs::create_dir_all(&packer.linux).with_context(cannot)?;
    for name in volumes {
        let path =
            Box::pin(packer.pack_volume(&name, directory)).await.with_context(|| format!("image {name}"))?;
        contents.volumes.insert(name, path);
    }
    for name in wanted {
        let image = match Box::pin(packer.pack(&name)).await.with_context(|| format!("image {name}"))? {
            Packed::Linux(image) => {
                contents.linux_images.push(image);
                continue;
            }
            Packed::BuiltIn(image) => image,
            Packed::Wasm(image) => {
                contents
                    .image_ids
                    .insert(name.clone(), image.info.id.parse::<Digest>().with_context(cannot)?);
                contents.uses_engine |= image.uses_engine();
                contents.images.push(name.clone());
                image
            }
        };
        let failed = || format!("failed to compile {name}");
        packer.library.check(&image).with_context(failed)?;
        Box::pin(code::add(&image, targets, directory, &mut contents.compiled)).await.with_context(failed)?;
    }
    Ok(())
}

type Names = BTreeSet<String>;

/// The names of the images to pack, for containers and for volumes.
fn image_names(
    content: &Content,
    given: &BTreeMap<String, ImageSource>,
) -> Result<(Names, Names), CommandError> {
    let (mut programs, mut volumes) = (Names::new(), Names::new());
    for manifest in &content.manifests {
        sampan_manifests::container_images(&manifest.object, &mut programs);
        sampan_manifests::visit_image_volumes(&mut manifest.object.clone(), &mut |name| {
            volumes.extend(name.as_str().map(str::to_owned));
        });
    }
    // A site may choose any image from `--image` for a name with variables.
    let has_variable = |names: &Names| names.iter().any(|name| name.contains("${"));
    let unused: Vec<_> =
        given.keys().filter(|name| !programs.contains(*name) && !volumes.contains(*name)).collect();
    if has_variable(&programs) {
        programs.extend(unused.into_iter().cloned());
    } else if has_variable(&volumes) {
        volumes.extend(unused.into_iter().cloned());
    } else if let Some(name) = unused.first() {
        let is_built = content.modules.iter().any(|module| module.name == **name);
        let why = if is_built {
            "the project builds that image itself"
        } else {
            "no container and no volume of the manifests has that image"
        };
        return Err(CommandError::new(format!("--image {name}: {why}")));
    }
    Ok((with_defaults(programs), with_defaults(volumes)))
}

fn with_defaults(names: Names) -> Names {
    let mut expanded = Names::new();
    for name in names {
        match sampan_bundle::expand(&name) {
            Some(default) => expanded.extend([default]),
            None => print_notice(&format!(
                "image {name} has a variable without a default: sites pull it, unless --image adds it"
            )),
        }
    }
    expanded
}

impl Packer<'_> {
    /// Takes an image from its file, the program, this machine's images or its registry. One for both kinds counts as one
    /// for WebAssembly, as on a node.
    async fn pack(&self, name: &str) -> Result<Packed, Failure> {
        if let Some(source) = self.given.get(name) {
            let why = match self.library.import_from(name, source) {
                Ok(image) => return Ok(Packed::Wasm(Box::new(image))),
                Err(LibraryError::Unsupported { why, .. }) => why,
                Err(error @ LibraryError::DigestGiven(_)) => error.to_string(),
                Err(error) => return Err(error.into()),
            };
            let image = LinuxImage::import(name, &source.file, self.platforms, &self.linux).await;
            return Ok(Packed::Linux(image.map_err(|error| unsupported_image(&why, &error))?));
        }
        if let Some(image) = self.library.find(name)? {
            return Ok(if image.is_built_in() {
                Packed::BuiltIn(Box::new(image))
            } else {
                Packed::Wasm(Box::new(image))
            });
        }
        if let Some(own) = &self.own
            && let Some(image) = self.library.copy_image_from(own, name)?
        {
            return Ok(Packed::Wasm(Box::new(image)));
        }
        let (puller, access) =
            (Puller::new(self.pulled.clone(), Some(self.registry.clone())), super::access(name));
        let mut pulled = Box::pin(puller.pull(name, &[])).await;
        if matches!(pulled, Err(ImageError::Pull { .. })) && !access.credentials.is_empty() {
            pulled = Box::pin(puller.pull(name, &access.credentials)).await;
        }
        if let Err(ImageError::Unsupported { why, .. }) = &pulled {
            let image =
                Box::pin(LinuxImage::pull(&self.registry, name, &access, self.platforms, &self.linux)).await;
            return Ok(Packed::Linux(image.map_err(|error| unsupported_image(why, &error))?));
        }
        pulled?;
        let image =
            self.library.copy_image_from(&self.pulled, name)?.ok_or("the pulled image has disappeared")?;
        Ok(Packed::Wasm(Box::new(image)))
    }

    /// Writes the files of a volume's image as an archive, and returns the path of that in the bundle.
    async fn pack_volume(&self, name: &str, directory: &Path) -> Result<String, Failure> {
        let own = self.own.clone().map(VolumeLibrary::open).transpose()?;
        let of_machine = own.as_ref().map(|own| own.find(name)).transpose()?.flatten();
        let scratch = VolumeLibrary::open(self.pulled.clone())?;
        let (library, image) = match (self.given.get(name), own.zip(of_machine)) {
            (Some(source), _) => {
                let image = scratch.import(name, &source.file)?;
                (scratch, image)
            }
            (None, Some(found)) => found,
            (None, None) => {
                let store = VolumeStore::new(VolumeLibrary::open(self.pulled.clone())?);
                let store = store.with_registry(Some(self.registry.clone()));
                (scratch, store.pull(name, &super::access(name).credentials).await?)
            }
        };
        let id: Digest = image.id.parse()?;
        let path = format!("{VOLUMES}/{}.tar", id.hex());
        fs::create_dir_all(directory.join(VOLUMES))?;
        library.write_archive(&id, &directory.join(&path))?;
        // A node would take an archive without entries for a file.
        if fs::read_dir(library.path(&image.id).unwrap_or_default())?.next().is_none() {
            return Err("it has no files".into());
        }
        Ok(path)
    }
}

/// Opens this machine's images. Those of a service with its own user are open to that user only.
fn open_own(path: &Path) -> Option<Library> {
    // Opening changes the directory, and root must not follow the links of a service's user.
    if path.parent().and_then(crate::owner::other_owner).is_some() {
        print_notice("this machine's images are not used: they belong to the service's user");
        return None;
    }
    match Library::open(path) {
        Ok(library) => Some(library),
        Err(error) => {
            let why = sampan_util::error::chain(&error);
            print_notice(&format!("this machine's images are not used: {why}"));
            None
        }
    }
}

fn unsupported_image(wasm: &str, linux: &dyn std::error::Error) -> String {
    format!("as a Linux image: {linux}; as WebAssembly: {wasm}")
}

#[cfg(test)]
mod tests {
    use sampan_manifests::{Location, Manifest};
    use serde_json::json;

    use super::*;

    #[test]
    fn images_are_found_wherever_containers_are_and_have_their_defaults() {
        let containers = json!([{"image": "a"}, {"image": "c:${TAG:=1}"}, {"image": "d:${TAG}"}]);
        let volumes = json!([{"image": {"reference": "site"}}]);
        let pod = json!({"containers": containers, "initContainers": [{"image": "b"}], "volumes": volumes});
        let object =
            json!({"data": {"image": "no"}, "spec": {"jobTemplate": {"spec": {"template": {"spec": pod}}}}});
        let mut content = Content::default();
        content.manifests.push(Manifest { location: Location::default(), object });
        let given = BTreeMap::from([("d:2".to_owned(), ImageSource::new(""))]);
        let (programs, volumes) = image_names(&content, &given).unwrap();
        assert_eq!(Vec::from_iter(programs), ["a", "b", "c:1", "d:2"]);
        assert_eq!(Vec::from_iter(volumes), ["site"]);
        let unused = image_names(&Content::default(), &given).unwrap_err().to_string();
        assert!(unused.starts_with("--image d:2: no container"), "{unused}");
    }
}
