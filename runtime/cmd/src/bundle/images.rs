//! The images of a new bundle, of both kinds, and their compiled code.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sampan_bundle::{COMPILED, CompiledCode, Contents, IMAGES, LINUX, LinuxImage};
use sampan_cri::ImageError;
use sampan_images::{Digest, ImageSource, Library, LibraryError, Puller, Registry, StoredImage};
use sampan_wasm::artifact::{Compiler, Processor};

use super::print_notice;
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
    own: Option<Library>,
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
    let wanted = image_names(content, &given);
    for module in &content.modules {
        given.entry(module.image.clone()).or_insert_with(|| module.source.clone());
    }
    let own = super::own_data_dir(&args.data).map(|path| path.join("images"));
    let scratch = tempfile::tempdir().with_context(cannot)?;
    let packer = Packer {
        given,
        own: own.filter(|path| path.exists()).and_then(|path| open_own(&path)),
        registry: Arc::new(super::registries(args.private_registry.as_deref(), &args.data).client()),
        pulled: Arc::new(Library::open(scratch.path()).with_context(cannot)?),
        library: Library::open(&directory.join(IMAGES)).with_context(cannot)?,
        linux: directory.join(LINUX),
        platforms: &args.platform,
    };
    fs::create_dir_all(&packer.linux)
        .and_then(|()| fs::create_dir_all(directory.join(COMPILED)))
        .with_context(cannot)?;
    let processors = BTreeSet::from_iter(args.compile_for.iter().copied());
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
        for processor in &processors {
            let failed = || format!("failed to compile {name} for {processor}");
            packer.library.check(&image).with_context(failed)?;
            Box::pin(compile(&image, *processor, directory, &mut contents.compiled))
                .await
                .with_context(failed)?;
        }
    }
    Ok(())
}

/// The names of the images to pack. A name with variables counts with their defaults, and so does every image from
/// `--image` then, since a site may choose it.
fn image_names(content: &Content, given: &BTreeMap<String, ImageSource>) -> BTreeSet<String> {
    let (mut named, mut wanted) = (BTreeSet::new(), BTreeSet::new());
    content
        .manifests
        .iter()
        .for_each(|manifest| sampan_manifests::container_images(&manifest.object, &mut named));
    for name in named {
        if !name.contains("${") {
            wanted.insert(name);
            continue;
        }
        wanted.extend(given.keys().cloned());
        match sampan_bundle::expand(&name) {
            Some(default) => wanted.extend([default]),
            None => print_notice(&format!(
                "image {name} has a variable without a default: sites pull it, unless --image adds it"
            )),
        }
    }
    wanted
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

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

/// Compiles the modules of an image, unless other images have brought them.
async fn compile(
    image: &StoredImage,
    processor: Processor,
    directory: &Path,
    compiled: &mut Vec<CompiledCode>,
) -> Result<(), Failure> {
    let name = processor.to_string();
    if image
        .modules()
        .all(|module| compiled.iter().any(|code| code.module == module.digest && code.processor == name))
    {
        return Ok(());
    }
    for file in Compiler::this_program().compile_image(image, processor, &directory.join(COMPILED)).await? {
        let path = file.path.strip_prefix(directory)?.to_string_lossy().into_owned();
        let code = CompiledCode { module: file.module, processor: name.clone(), engine: file.variant, path };
        if !compiled.contains(&code) {
            compiled.push(code);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use sampan_manifests::{Location, Manifest};
    use serde_json::json;

    use super::*;

    #[test]
    fn images_are_found_wherever_containers_are_and_have_their_defaults() {
        let containers = json!([{"image": "a"}, {"image": "c:${TAG:=1}"}, {"image": "d:${TAG}"}]);
        let pod = json!({"containers": containers, "initContainers": [{"image": "b"}]});
        let object =
            json!({"data": {"image": "no"}, "spec": {"jobTemplate": {"spec": {"template": {"spec": pod}}}}});
        let mut content = Content::default();
        content.manifests.push(Manifest { location: Location::default(), object });
        let given = BTreeMap::from([("d:2".to_owned(), ImageSource::new(""))]);
        assert_eq!(Vec::from_iter(image_names(&content, &given)), ["a", "b", "c:1", "d:2"]);
    }
}
