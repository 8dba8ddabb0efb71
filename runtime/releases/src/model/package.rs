//! What the cluster keeps of a verified bundle: its objects, and descriptions of its images. The images' files stay in the
//! store of the server that got the bundle.
//!
//! Nodes store each image under a pinned name, `REPOSITORY:TAG.RELEASE.ID`, which never gets other content. Workloads use
//! it only if the plain name has other content already. So a new image with an old tag reaches no pod before the switch,
//! rolls out at it, and goes back with the objects.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, BufReader, Read};
use std::sync::Arc;

use sampan_bundle::{
    Bundle, BundleError, CompiledCode, Contents, Hook, MANIFESTS, MAX_MANIFESTS, Substitution, Variables,
};
use sampan_images::{
    Digest, ImageDescription, ImageKind, Libraries, Library, LibraryError, LinuxImage, Reference,
    ReferenceError,
};
use sampan_manifests::ManifestFootprint;
use sampan_resources::Lease;
use sampan_util::bounded;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::model::workloads::{
    Bindings, always_pulls, complete, has_linux, images_for, items, site_of, specs_for, text,
    visit_containers,
};

/// The version of a bundle that states none. It is lower than all others.
pub(crate) const UNVERSIONED: &str = "unversioned";
/// The number of digits of an image's ID in its pinned name.
const ID_DIGITS: usize = 12;
/// So much of a tag is kept: with the longest name of a release it stays within 128 characters.
const TAG_LENGTH: usize = 48;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Package {
    pub(crate) objects: Vec<Value>,
    substitution: Substitution,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    requires_values: bool,
    images: Vec<Image>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    volumes: Vec<Volume>,
    code: Vec<CodeFile>,
    /// The memory of the objects, if they come from a record.
    #[serde(skip)]
    pub(crate) lease: Option<Arc<Lease>>,
}

/// An image of a bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Image {
    /// Its complete name in the manifests.
    pub(crate) name: String,
    pub(crate) pinned: String,
    pub(crate) content: Content,
    /// The bytes of its files, for its largest platform. Version 0.4 recorded none.
    #[serde(default)]
    pub(crate) size: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Content {
    Wasm { description: ImageDescription, blobs: Vec<Digest> },
    Linux(LinuxImage),
}

/// The image of a volume. Workloads always use its pinned name, so it needs no other one on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Volume {
    /// Its complete name in the manifests.
    pub(crate) name: String,
    pub(crate) pinned: String,
    /// The digest of the archive with its files, and its size in bytes.
    pub(crate) archive: Digest,
    pub(crate) size: u64,
}

/// A file with compiled code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CodeFile {
    pub(crate) module: Digest,
    /// The kind of machine that it is for.
    pub(crate) variant: String,
    pub(crate) file: Digest,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_compressed: bool,
}

/// A package with the site's variables.
#[derive(Default)]
pub(crate) struct Rendering {
    /// The objects in the order in which they are applied, without the hooks.
    pub(crate) objects: Vec<Value>,
    /// Helm's hooks.
    pub(crate) hooks: Vec<Value>,
    pub(crate) images: Vec<Image>,
    pub(crate) volumes: Vec<Volume>,
    /// The plain names of the images that the objects call by their pinned names.
    pub(crate) pinned: BTreeSet<String>,
    pub(crate) code: Vec<CodeFile>,
    /// The variables that are empty because the site has no value for them.
    pub(crate) undefined: Vec<String>,
    /// A sentence for each edit that is left out, because the cluster keeps a value with a generated part.
    pub(crate) ignored_edits: Vec<String>,
    /// The Jobs, ConfigMaps and Secrets at their positions without a chart's generated values, if there are any. A password
    /// that is changed on the device must not make a migration run again.
    pub(crate) job_inputs: Option<Vec<Value>>,
    /// Those of the objects' namespaces that are bound to a site.
    pub(crate) bindings: Bindings,
    _lease: Option<Arc<Lease>>,
}

/// Why a stored bundle cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PackageError {
    #[error("it is no longer stored")]
    NotStored,
    #[error("the bundle has no manifests")]
    NoManifests,
    #[error("failed to read the manifests")]
    MeasureManifests(#[source] io::Error),
    #[error(transparent)]
    ReadManifests(io::Error),
    #[error("the manifests are larger than {}", bounded::ByteSize(MAX_MANIFESTS))]
    ManifestsTooLarge,
    #[error("the stored manifests do not match the bundle's signature")]
    ManifestsChanged,
    #[error("the manifests are not a list of objects")]
    NotAList,
    #[error("image {name}")]
    InvalidImageName { name: String, source: ReferenceError },
    #[error("image {name} is not in the bundle")]
    MissingImage { name: String },
    #[error(transparent)]
    Store(#[from] BundleError),
    #[error(transparent)]
    Images(#[from] LibraryError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Measures a file of manifests. Blocks.
pub(crate) fn measure(manifests: io::Result<impl io::Read>) -> Result<ManifestFootprint, PackageError> {
    let footprint = manifests.and_then(|file| ManifestFootprint::of_json(file.take(MAX_MANIFESTS + 1)));
    match footprint.map_err(PackageError::MeasureManifests)? {
        footprint if footprint.text <= MAX_MANIFESTS => Ok(footprint),
        _ => Err(PackageError::ManifestsTooLarge),
    }
}

/// A bundle's version in a status.
pub(crate) fn version_of(contents: &Contents) -> String {
    contents.version.as_ref().map_or_else(|| UNVERSIONED.to_owned(), ToString::to_string)
}

/// The pinned form of an image's name.
fn pin(name: &Reference, release: &str, id: &Digest) -> String {
    let tag = if name.digest().is_some() { "by-digest" } else { name.tag().unwrap_or_default() };
    let tag: String = tag.chars().take(TAG_LENGTH).collect();
    let id: String = id.hex().chars().take(ID_DIGITS).collect();
    format!("{}:{tag}.{release}.{id}", name.repository())
}

/// The name from which a release has made this pinned one; `None` if it is none of that release.
pub(crate) fn unpin<'a>(name: &'a str, release: &str) -> Option<&'a str> {
    let (rest, id) = name.rsplit_once('.')?;
    let is_id = id.len() == ID_DIGITS && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    rest.strip_suffix(release)?.strip_suffix('.').filter(|_| is_id)
}

/// The releases that have this plain name for an image with these names.
pub(crate) fn users<'a>(plain: &str, names: &'a [String]) -> Vec<&'a str> {
    let user = |name: &'a String| {
        let (release, _) = name.strip_prefix(plain)?.strip_prefix('.')?.split_once('.')?;
        (unpin(name, release) == Some(plain)).then_some(release)
    };
    names.iter().filter_map(user).collect()
}

impl Image {
    fn new(name: &Reference, release: &str, id: &Digest, content: Content) -> Self {
        Self { name: name.to_string(), pinned: pin(name, release, id), content, size: 0 }
    }

    /// Whether a node that runs it needs the file with this digest.
    pub(crate) fn has_file(&self, digest: &Digest) -> bool {
        match &self.content {
            Content::Wasm { blobs, .. } => blobs.contains(digest),
            Content::Linux(image) => {
                image.digest == *digest || image.platforms.iter().any(|one| one.blobs.contains(digest))
            }
        }
    }
}

impl Package {
    /// Reads a bundle of the store; `own` are the machine's images. Blocks.
    pub(crate) fn of(bundle: &Bundle, own: &Libraries) -> Result<Self, PackageError> {
        let contents = &bundle.contents;
        let entry = contents.files.get(MANIFESTS).ok_or(PackageError::NoManifests)?;
        let manifests = bundle.open_manifests().and_then(|file| bounded::read_to_end(file, MAX_MANIFESTS));
        let manifests = manifests.map_err(PackageError::ReadManifests)?;
        if Digest::of(&manifests) != entry.digest {
            return Err(PackageError::ManifestsChanged);
        }
        let mut package = Self {
            substitution: contents.substitution,
            requires_values: contents.requires_values,
            ..Self::of_manifests(&manifests)?
        };
        let parse = |name: &str| {
            name.parse::<Reference>()
                .map_err(|source| PackageError::InvalidImageName { name: name.to_owned(), source })
        };
        for name in &contents.images {
            let programs = Arc::new(bundle.library()?);
            let (packed, name) = (Libraries { programs, ..own.clone() }, parse(name)?);
            let description = packed.describe(ImageKind::Program, &name)?;
            let description =
                description.ok_or_else(|| PackageError::MissingImage { name: name.to_string() })?;
            let (id, blobs) = (description.id, Library::blobs_of(&description)?);
            package.images.push(Image::new(&name, &contents.name, &id, Content::Wasm { description, blobs }));
        }
        for image in &contents.linux_images {
            let content = Content::Linux(image.clone());
            package.images.push(Image::new(&parse(&image.name)?, &contents.name, &image.digest, content));
        }
        for (name, path) in &contents.volumes {
            let file =
                contents.files.get(path).ok_or_else(|| PackageError::MissingImage { name: name.clone() })?;
            let name = parse(name)?;
            let pinned = pin(&name, &contents.name, &file.digest);
            package.volumes.push(Volume {
                name: name.to_string(),
                pinned,
                archive: file.digest,
                size: file.size,
            });
        }
        let sizes: HashMap<_, _> = contents.files.values().map(|file| (file.digest, file.size)).collect();
        let size =
            |blobs: &mut dyn Iterator<Item = &Digest>| blobs.filter_map(|blob| sizes.get(blob)).sum::<u64>();
        for image in &mut package.images {
            image.size = match &image.content {
                Content::Wasm { blobs, .. } => size(&mut blobs.iter()),
                Content::Linux(linux) => {
                    linux.platforms.iter().map(|one| size(&mut one.blobs.iter())).max().unwrap_or_default()
                }
            };
        }
        let code = |code: &CompiledCode| {
            Some(CodeFile {
                module: code.module,
                variant: code.engine.clone(),
                file: contents.files.get(&code.path)?.digest,
                is_compressed: code.is_compressed,
            })
        };
        package.code = contents.compiled.iter().filter_map(code).collect();
        Ok(package)
    }

    /// A package without images, from a `List` in JSON.
    pub(crate) fn of_manifests(list: &[u8]) -> Result<Self, PackageError> {
        let mut list: Value = serde_json::from_slice(list).unwrap_or_default();
        if text(&list, "/kind") != "List" {
            return Err(PackageError::NotAList);
        }
        let objects = list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take);
        Ok(Self { objects: objects.unwrap_or_default(), ..Self::default() })
    }

    /// The package in a record, without its objects, which take no memory meanwhile.
    pub(crate) fn without_objects(record: impl Read) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Images {
            images: Vec<Image>,
            #[serde(default)]
            volumes: Vec<Volume>,
        }
        let Images { images, volumes } = serde_json::from_reader(BufReader::new(record))?;
        Ok(Self { images, volumes, ..Self::default() })
    }

    /// The content of its record.
    pub(crate) fn into_record(mut self) -> Value {
        let objects = std::mem::take(&mut self.objects);
        let mut record = json!(self);
        if let Some(members) = record.as_object_mut() {
            members.insert("objects".to_owned(), objects.into());
        }
        record
    }

    /// The names of its images, plain and pinned.
    pub(crate) fn image_names(&self) -> impl Iterator<Item = &String> {
        let of_volumes = self.volumes.iter().map(|volume| &volume.pinned);
        self.images.iter().flat_map(|image| [&image.name, &image.pinned]).chain(of_volumes)
    }

    /// The images that need their pinned names because of the running release, which pins `pinned`. An unchanged image
    /// keeps the name that it has there, so that its pods go on; the second value has the plain names of those.
    pub(crate) fn pins_after(
        &self,
        running: &Self,
        pinned: &BTreeSet<String>,
    ) -> (BTreeSet<String>, BTreeSet<String>) {
        let (mut pins, mut unchanged) = (BTreeSet::new(), BTreeSet::new());
        for image in &self.images {
            let Some(before) = running.images.iter().find(|before| before.name == image.name) else {
                continue;
            };
            // A digest names one content, whichever of its platforms are packed.
            let is_same = before.pinned == image.pinned || image.name.contains('@');
            pins.extend((!is_same || pinned.contains(&image.name)).then(|| image.name.clone()));
            unchanged.extend(is_same.then(|| image.name.clone()));
        }
        (pins, unchanged)
    }

    /// Fills in the variables, and gives the images in `pinned` their pinned names.
    pub(crate) fn render(
        self,
        variables: Option<&Variables>,
        pinned: &BTreeSet<String>,
    ) -> Result<Rendering, BundleError> {
        let Self { objects, substitution, requires_values, images, volumes, code, lease } = self;
        let no_values = Variables::new();
        let variables = variables.or(requires_values.then_some(&no_values));
        let rendered = substitution.render(objects, variables)?;
        let (mut objects, undefined) = (rendered.objects, rendered.undefined.into_iter().collect());
        let adapt = |container: &mut Value| {
            let name = complete(text(container, "/image"));
            let Some(image) = images.iter().find(|image| image.name == name) else { return };
            // The Linux runtime would replace the signed image with whatever a registry has.
            let must_not_pull = matches!(image.content, Content::Linux(_)) && always_pulls(container);
            let Some(members) = container.as_object_mut() else { return };
            if must_not_pull {
                members.insert("imagePullPolicy".to_owned(), "IfNotPresent".into());
            }
            if pinned.contains(&name) {
                members.insert("image".to_owned(), image.pinned.as_str().into());
            }
        };
        let mut pin_volume = |reference: &mut Value| {
            let name = complete(reference.as_str().unwrap_or_default());
            if let Some(volume) = volumes.iter().find(|volume| volume.name == name) {
                *reference = volume.pinned.as_str().into();
            }
        };
        for object in &mut objects {
            visit_containers(object, &adapt);
            sampan_manifests::visit_image_volumes(object, &mut pin_volume);
        }
        objects.sort_by_key(|object| sampan_manifests::rank(text(object, "/kind")));
        let (hooks, objects) = objects.into_iter().partition(|object| Hook::of(object).is_some());
        let (pinned, bindings) = (pinned.clone(), Bindings::new());
        Ok(Rendering {
            objects,
            hooks,
            images,
            volumes,
            pinned,
            code,
            undefined,
            ignored_edits: Vec::new(),
            job_inputs: None,
            bindings,
            _lease: lease,
        })
    }
}

impl Rendering {
    /// The images of the pods that may run on a node, those of hooks too. `runs` says whether it has a runtime for an image.
    pub(crate) fn images_for(&self, node: &Value, runs: &dyn Fn(&str) -> bool) -> BTreeSet<String> {
        [&self.objects, &self.hooks]
            .into_iter()
            .flat_map(|objects| images_for(objects, &self.bindings, node, runs))
            .collect()
    }

    /// The bundle's volumes that those pods mount.
    pub(crate) fn volumes_for(&self, node: &Value, runs: &dyn Fn(&str) -> bool) -> Vec<Volume> {
        let specs =
            [&self.objects, &self.hooks].map(|objects| specs_for(objects, &self.bindings, node, runs));
        let mounted = || specs.iter().flatten().flat_map(|spec| items(spec, "/volumes"));
        let is_mounted =
            |volume: &&Volume| mounted().any(|one| text(one, "/image/reference") == volume.pinned);
        self.volumes.iter().filter(is_mounted).cloned().collect()
    }

    /// Whether a node is central, or at a site that gets any of the objects or their pods.
    pub(crate) fn reaches(&self, node: &Value) -> bool {
        site_of(node).is_none_or(|site| {
            self.bindings.values().any(|bound| bound == site) || !self.images_for(node, &|_| true).is_empty()
        })
    }

    /// The bundle's image with a name, plain or pinned.
    pub(crate) fn image(&self, name: &str) -> Option<&Image> {
        let name = complete(name);
        self.images.iter().find(|image| image.name == name || image.pinned == name)
    }

    /// Whether this is a Linux image of the bundle.
    pub(crate) fn is_linux(&self, name: &str) -> bool {
        matches!(self.image(name), Some(Image { content: Content::Linux(_), .. }))
    }

    /// A Linux image that one of the nodes is to run, although no node in the same place has a runtime for it.
    pub(crate) fn lacks_runtime(&self, nodes: &[Value]) -> Option<String> {
        // A runtime counts only for the images that are wanted at its own site, or on central nodes if it is on one.
        let equipped: BTreeSet<_> = nodes.iter().filter(|node| has_linux(node)).map(site_of).collect();
        let (with, without): (Vec<_>, Vec<_>) =
            nodes.iter().partition(|node| equipped.contains(&site_of(node)));
        let wanted = |node: &Value| self.images_for(node, &|_| true);
        let doubtful: BTreeSet<_> =
            without.into_iter().flat_map(wanted).filter(|name| self.is_linux(name)).collect();
        doubtful.into_iter().find(|name| !with.iter().any(|node| wanted(node).contains(name)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pinned_name_is_valid_and_belongs_to_one_release() {
        let id = Digest::from_hex(&"ab".repeat(32)).unwrap();
        let pinned = pin(&"orders:1.2".parse().unwrap(), "shop", &id);
        assert_eq!(pinned, "docker.io/library/orders:1.2.shop.abababababab");
        assert_eq!(unpin(&pinned, "shop"), Some("docker.io/library/orders:1.2"));
        assert_eq!((unpin(&pinned, "hop"), unpin("a:1.shop.latest", "shop")), (None, None));
        let longest = pin(&format!("a:{}", "t".repeat(128)).parse().unwrap(), &"r".repeat(63), &id);
        assert_eq!(complete(&longest), longest);
        longest.parse::<Reference>().unwrap();
        let by_digest = format!("example.com/a@{id}");
        assert_eq!(
            pin(&by_digest.parse().unwrap(), "shop", &id),
            "example.com/a:by-digest.shop.abababababab"
        );
        let names = ["a:1", "a:1.shop.abababababab", "a:1.2.bar.abababababab"].map(str::to_owned);
        assert_eq!(users("a:1", &names), ["shop"]);
    }

    fn package(images: &[(&str, &str)]) -> Package {
        let image = |(name, content): &(&str, &str)| {
            let id = Digest::of(content.as_bytes());
            let content =
                Content::Linux(LinuxImage { name: (*name).into(), digest: id, platforms: Vec::new() });
            Image::new(&name.parse().unwrap(), "shop", &id, content)
        };
        Package { images: images.iter().map(image).collect(), ..Package::default() }
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| complete(name)).collect()
    }

    #[test]
    fn only_new_content_under_a_running_name_is_pinned_and_an_unchanged_image_keeps_its_name() {
        let running = package(&[("plain:1", "a"), ("pinned:1", "b"), ("changed:1", "c")]);
        let new = package(&[("plain:1", "a"), ("pinned:1", "b"), ("changed:1", "d"), ("new:1", "e")]);
        assert_eq!(
            new.pins_after(&running, &names(&["pinned:1"])),
            (names(&["pinned:1", "changed:1"]), names(&["plain:1", "pinned:1"]))
        );
    }

    #[test]
    fn a_linux_image_needs_a_node_with_its_runtime() {
        let pod = json!({"kind": "Pod", "spec": {"containers": [{"image": "app:1"}]}});
        let package = Package { objects: vec![pod], ..package(&[("app:1", "a")]) };
        let rendering = package.render(None, &names(&[])).unwrap();
        let linux = json!({"metadata": {"labels": {(sampan_api::images::LINUX_LABEL): "true"}}});
        assert_eq!(rendering.lacks_runtime(&[json!({})]).as_deref(), Some("app:1"));
        assert_eq!(rendering.lacks_runtime(&[json!({}), linux]), None);
    }

    #[test]
    fn images_are_pinned_after_the_variables_are_filled_in_and_no_linux_image_is_pulled() {
        let spec = json!({"containers": [{"name": "c", "image": "app:${TAG}"}]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
        let images = package(&[("app:1", "a"), ("app:latest", "b")]);
        for (substitution, tag, pinned, image, policy) in [
            (Substitution::Always, "1", names(&["app:1"]), images.images[0].pinned.as_str(), ""),
            (Substitution::Always, "1", names(&[]), "app:1", ""),
            (Substitution::Always, "latest", names(&[]), "app:latest", "IfNotPresent"),
            (Substitution::Never, "1", names(&["app:1"]), "app:${TAG}", ""),
        ] {
            let package = Package { objects: vec![pod.clone()], substitution, ..images.clone() };
            let variables = Variables::from([("TAG".to_owned(), tag.to_owned())]);
            let rendering = package.render(Some(&variables), &pinned).unwrap();
            let container = &rendering.objects[0]["spec"]["containers"][0];
            assert_eq!((text(container, "/image"), text(container, "/imagePullPolicy")), (image, policy));
        }
    }

    #[test]
    fn a_linux_runtime_at_a_site_does_not_count_for_central_pods() {
        let name = complete("a:1");
        let linux = LinuxImage { name: name.clone(), digest: Digest::of(b"a"), platforms: Vec::new() };
        let rendering = Rendering {
            objects: vec![json!({"kind": "Pod", "spec": {"containers": [{"image": name}]}})],
            images: vec![Image { name, pinned: String::new(), content: Content::Linux(linux), size: 0 }],
            ..Rendering::default()
        };
        for (site, is_lacking) in [("", false), ("shop", true)] {
            let labels = json!({sampan_api::sites::LABEL: site, sampan_api::images::LINUX_LABEL: "true"});
            let nodes = [json!({"metadata": {}}), json!({"metadata": {"labels": labels}})];
            assert_eq!(rendering.lacks_runtime(&nodes).is_some(), is_lacking, "{site}");
        }
    }
}
