//! The index of imported images: from names to IDs to modules. Pure; `library` keeps it on disk.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use sampan_cri::ImageInfo;
use serde::{Deserialize, Serialize};

use super::Reference;
use crate::{Digest, Flavor, ImageConfig};

/// The version of the file that is written and read.
pub(crate) const VERSION: u32 = 1;
/// The name of the runtime handler for these images.
pub(crate) const HANDLER: &str = "wasm";
/// The least number of digits of an abbreviated ID.
const MIN_PREFIX: usize = 6;

/// The origin of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// A user imported it: it is never looked for in a registry.
    Imported,
    /// It was pulled from a registry or a server.
    Pulled,
}

impl Origin {
    /// The value of [`Record::imported_at`] for an image of this origin that is stored now.
    pub(crate) fn timestamp(self) -> Option<u64> {
        let now = UNIX_EPOCH.elapsed().ok().and_then(|elapsed| u64::try_from(elapsed.as_millis()).ok());
        now.filter(|_| self == Self::Imported)
    }
}

/// An entry of the index: an image, with a description of its content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record<T = Program> {
    /// Its ID: the digest of its manifest; without a manifest, the digest of its configuration; for a single file,
    /// the digest of that file; for a module with a directory of files, a digest of both.
    pub id: Digest,
    /// Its names.
    pub names: BTreeSet<String>,
    /// The digests of its manifest and index, for references with a digest.
    pub digests: BTreeSet<Digest>,
    /// Its origin.
    pub origin: Origin,
    /// When it was imported, in milliseconds since 1970. A pulled image has this if a server has imported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub imported_at: Option<u64>,
    /// The size in bytes of everything that is stored for the image.
    pub size: u64,
    /// A description of its content.
    #[serde(flatten)]
    pub content: T,
}

/// The content of an image that containers can run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Program {
    /// Its module, or the first component of an application.
    #[serde(flatten)]
    pub first: Component,
    /// The further components of an application.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<Component>,
    /// All its blobs, including the modules.
    pub blobs: BTreeSet<Digest>,
}

/// A module of an image, with all that it is run with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Component {
    /// Its module: a blob, or [`crate::embedded::engine_reference`].
    pub module: Digest,
    /// How the module is run.
    pub flavor: Flavor,
    /// Its other files, as one archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<Digest>,
    /// Its configuration.
    pub config: ImageConfig,
}

/// The index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Index<T = Program> {
    pub version: u32,
    pub images: Vec<Record<T>>,
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self { version: VERSION, images: Vec::new() }
    }
}

impl<T> Index<T> {
    /// Adds an image under a name; the name no longer refers to another image. An image without
    /// names is removed.
    pub(crate) fn add(&mut self, name: &Reference, mut image: Record<T>) {
        let name = name.to_string();
        self.images.iter_mut().for_each(|other| {
            other.names.remove(&name);
        });
        if let Some(known) = self.images.iter().position(|known| known.id == image.id) {
            let known = self.images.swap_remove(known);
            image.names.extend(known.names);
            image.digests.extend(known.digests);
        }
        image.names.insert(name);
        self.images.push(image);
        self.drop_nameless();
    }

    /// The image of a reference: by its digest if it has one, else by its name.
    pub(crate) fn named(&self, reference: &Reference) -> Option<&Record<T>> {
        let Some(digest) = reference.digest() else {
            let name = reference.to_string();
            return self.images.iter().find(|image| image.names.contains(&name));
        };
        let digest: Digest = digest.parse().ok()?;
        let repository = reference.repository();
        self.images.iter().find(|image| {
            image.digests.contains(&digest) && image.repositories().any(|known| known == repository)
        })
    }

    /// The image with this ID.
    pub(crate) fn find_by_id(&self, id: &Digest) -> Option<&Record<T>> {
        self.images.iter().find(|image| image.id == *id)
    }

    /// The image whose ID begins with `prefix`, if there is exactly one; `prefix` may begin with `sha256:`.
    pub(crate) fn abbreviated(&self, prefix: &str) -> Option<&Record<T>> {
        let prefix = prefix.strip_prefix("sha256:").unwrap_or(prefix);
        if prefix.len() < MIN_PREFIX {
            return None;
        }
        let mut matching = self.images.iter().filter(|image| image.id.hex().starts_with(prefix));
        matching.next().filter(|_| matching.next().is_none())
    }

    /// Removes a name, and the image with its last name; for a digest or an ID, the image with
    /// all its names. Returns whether anything was removed.
    pub(crate) fn remove(&mut self, reference: &str) -> bool {
        let name: Option<Reference> = reference.parse().ok();
        let named = name.as_ref().and_then(|name| Some((name, self.named(name)?.id)));
        let identified = || {
            let image = reference.parse().ok().and_then(|id| self.find_by_id(&id));
            image.or_else(|| self.abbreviated(reference)).map(|image| image.id)
        };
        let (id, only) = match named {
            Some((name, id)) if name.digest().is_none() => (id, Some(name.to_string())),
            Some((_, id)) => (id, None),
            None => match identified() {
                Some(id) => (id, None),
                None => return false,
            },
        };
        for image in self.images.iter_mut().filter(|image| image.id == id) {
            image.names.retain(|name| only.as_ref().is_some_and(|only| name != only));
        }
        self.drop_nameless();
        true
    }

    fn drop_nameless(&mut self) {
        self.images.retain(|image| !image.names.is_empty());
        self.images.sort_by(|a, b| a.names.cmp(&b.names));
    }
}

impl Index {
    /// The blobs of all images.
    pub(crate) fn blobs(&self) -> BTreeSet<Digest> {
        self.images.iter().flat_map(|image| image.content.blobs.iter().copied()).collect()
    }
}

impl<T> Record<T> {
    fn references(&self) -> impl Iterator<Item = Reference> {
        self.names.iter().filter_map(|name| name.parse().ok())
    }

    fn repositories(&self) -> impl Iterator<Item = String> {
        let repositories: BTreeSet<_> = self.references().map(|name| name.repository()).collect();
        repositories.into_iter()
    }

    /// Whether the image has a name in the same repository as `name`.
    pub(crate) fn has_repository_of(&self, name: &Reference) -> bool {
        self.repositories().any(|known| known == name.repository())
    }

    /// The image's description for the kubelet; `handler` is the name of the runtime handler for it.
    pub(crate) fn info(&self, handler: &str) -> ImageInfo {
        let tagged = self.references().filter(|name| name.digest().is_none());
        let digests = self
            .repositories()
            .flat_map(|repository| self.digests.iter().map(move |digest| format!("{repository}@{digest}")));
        ImageInfo {
            id: self.id.to_string(),
            names: tagged.map(|name| name.to_string()).collect(),
            digests: digests.collect(),
            size_bytes: self.size,
            handler: handler.to_owned(),
            pinned: self.origin == Origin::Imported,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(content: &str, manifest: Option<&str>) -> Record {
        let module = Digest::of(content.as_bytes());
        Record {
            id: manifest.map_or(module, |manifest| Digest::of(manifest.as_bytes())),
            names: BTreeSet::new(),
            digests: manifest.map(|manifest| Digest::of(manifest.as_bytes())).into_iter().collect(),
            origin: Origin::Imported,
            imported_at: None,
            size: 1,
            content: Program {
                first: Component {
                    module,
                    flavor: Flavor::CoreP1,
                    files: None,
                    config: ImageConfig::default(),
                },
                others: Vec::new(),
                blobs: BTreeSet::from([module]),
            },
        }
    }

    fn name(text: &str) -> Reference {
        text.parse().unwrap()
    }

    fn index(images: &[(&str, &Record)]) -> Index {
        let mut index = Index::default();
        images.iter().for_each(|(text, image)| index.add(&name(text), (*image).clone()));
        index
    }

    #[test]
    fn names_and_digests_lead_to_images() {
        let (bare, oci) = (record("1", None), record("2", Some("m")));
        let index = index(&[("a/bare", &bare), ("x.io/oci:v1", &oci), ("x.io/other:v2", &oci)]);
        let manifest = Digest::of(b"m");
        for (reference, expected) in [
            ("a/bare".to_owned(), Some(bare.id)),
            ("docker.io/a/bare:latest".to_owned(), Some(bare.id)),
            ("a/bare:v2".to_owned(), None),
            ("x.io/oci:v1".to_owned(), Some(oci.id)),
            (format!("x.io/oci@{manifest}"), Some(oci.id)),
            (format!("x.io/oci:whatever@{manifest}"), Some(oci.id)),
            (format!("x.io/other@{manifest}"), Some(oci.id)),
            (format!("y.io/oci@{manifest}"), None),
            (format!("x.io/oci@{}", bare.id), None),
        ] {
            assert_eq!(index.named(&name(&reference)).map(|image| image.id), expected, "{reference}");
        }
    }

    #[test]
    fn a_name_selects_the_newest_image_and_unnamed_images_are_removed() {
        let (one, two) = (record("1", None), record("2", None));
        let mut index = index(&[("a", &one), ("b", &one), ("a", &two)]);
        assert_eq!(index.named(&name("a")).unwrap().id, two.id);
        assert_eq!(index.named(&name("b")).unwrap().id, one.id);
        index.add(&name("b"), two.clone());
        assert!(index.find_by_id(&one.id).is_none());
        assert_eq!(index.blobs(), BTreeSet::from([two.content.first.module]));
        assert_eq!(index.images[0].names.len(), 2);
    }

    #[test]
    fn a_name_is_removed_alone_and_an_identity_with_all_names() {
        let (one, two) = (record("1", Some("m1")), record("2", Some("m2")));
        let images = [("a", &one), ("b", &one), ("c", &two)];
        let left = |reference: &str| {
            let mut index = index(&images);
            let removed = index.remove(reference);
            let names = index.images.iter().flat_map(|image| image.info(HANDLER).names);
            (removed, names.map(|name| name.replace("docker.io/library/", "")).collect::<Vec<_>>().join(" "))
        };
        let (id, hex) = (one.id.to_string(), one.id.hex());
        for (reference, removed, expected) in [
            ("a", true, "b:latest c:latest"),
            ("c:latest", true, "a:latest b:latest"),
            (id.as_str(), true, "c:latest"),
            (hex.as_str(), true, "c:latest"),
            (&hex[..12], true, "c:latest"),
            (&format!("a@{id}"), true, "c:latest"),
            (&hex[..5], false, "a:latest b:latest c:latest"),
            ("d", false, "a:latest b:latest c:latest"),
            ("NO NAME", false, "a:latest b:latest c:latest"),
        ] {
            assert_eq!(left(reference), (removed, expected.to_owned()), "{reference}");
        }
    }

    #[test]
    fn the_kubelet_sees_tags_and_digests() {
        let index = index(&[("a:v1", &record("1", Some("m")))]);
        let info = index.images[0].info(HANDLER);
        assert_eq!(info.names, ["docker.io/library/a:v1"]);
        assert_eq!(info.digests, [format!("docker.io/library/a@{}", Digest::of(b"m"))]);
    }

    #[test]
    fn a_list_of_an_earlier_version_is_read() {
        let digest = Digest::of(b"m");
        let text = format!(
            r#"{{"version": 1, "images": [{{
              "id": "{digest}", "names": ["docker.io/library/a:v1"], "digests": ["{digest}"], "origin": "Pulled",
              "module": "{digest}", "flavor": "CoreP1",
              "config": {{"entrypoint": ["a.wasm"], "cmd": [], "env": [], "working_dir": null}},
              "blobs": ["{digest}"], "size": 7}}]}}"#
        );
        let index: Index = serde_json::from_str(&text).unwrap();
        let image = &index.images[0];
        assert_eq!((image.size, image.origin, image.content.first.module), (7, Origin::Pulled, digest));
        let again: Index = serde_json::from_str(&serde_json::to_string(&index).unwrap()).unwrap();
        assert_eq!(again, index);
    }
}
