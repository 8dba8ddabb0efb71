//! The table of contents of a bundle, `bundle.json`, and its signature. Pure.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use sampan_images::{BlobRequest, Digest, LinuxImage};
use serde::{Deserialize, Serialize};

use crate::{BundleError, FormatError, PrivateKey, PublicKey, Version};

/// The format that every version of sampan reads. Readers ignore the fields and files that they do not know.
const FIRST_FORMAT: u32 = 1;
/// The format of bundles that a reader of the first format would apply wrongly: with Linux images or variables.
const SECOND_FORMAT: u32 = 2;
/// The format of bundles with an image that refers to the built-in engine, which earlier readers take for damaged.
const THIRD_FORMAT: u32 = 3;
/// The format of bundles with compressed files or with the images of volumes.
const LATEST_FORMAT: u32 = 4;
pub(crate) const LIST: &str = "bundle.json";
pub(crate) const SIGNATURE: &str = "signature";
/// The largest size, in bytes, of `bundle.json`, which is read before its signature is verified.
pub(crate) const LONGEST_LIST: u64 = 4 << 20;
/// The file with the objects of a bundle, as one `List`.
pub const MANIFESTS: &str = "manifests.json";
/// The most bytes that sites accept in that file.
pub const MAX_MANIFESTS: u64 = 16 << 20;
/// The directory with its library of WebAssembly images.
pub const IMAGES: &str = "images";
/// The directory with the blobs of its Linux images, each named by the digits of its digest.
pub const LINUX: &str = "linux";
/// The directory with an archive for each image of its volumes.
pub const VOLUMES: &str = "volumes";
/// The directory with its compiled code.
pub const COMPILED: &str = "compiled";

/// The table of contents of a bundle.
#[derive(Clone, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Contents {
    #[serde(rename = "version")]
    format: u32,
    /// A bundle replaces an earlier one with the same name.
    pub name: String,
    /// Its version. `None` is lower than every version, and equal to itself.
    #[serde(rename = "release", default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The names of its WebAssembly images, as the manifests have them.
    pub images: Vec<String>,
    /// The IDs of these images. Old bundles have them only in their library.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub image_ids: BTreeMap<String, Digest>,
    /// Whether one of these images refers to the built-in engine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_engine: bool,
    /// Its Linux images.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub linux_images: Vec<LinuxImage>,
    /// The paths of the archives with the files of its image volumes, by the names of their images.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, String>,
    /// Its compiled code.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compiled: Vec<CompiledCode>,
    /// The paths of its software bills of materials, by the names of their images.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sboms: BTreeMap<String, String>,
    /// When `${VAR}` in its manifests is replaced.
    #[serde(default)]
    pub substitution: Substitution,
    /// Whether each variable needs a value or a default, because all other `${` are escaped. Versions before 0.8 have
    /// escaped nothing, and readers of those versions ignore this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requires_values: bool,
    /// Its files, by their paths.
    pub files: BTreeMap<String, Entry>,
}

/// A file of a bundle.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct Entry {
    /// Its size in bytes.
    pub size: u64,
    /// The digest of its content.
    #[serde(rename = "sha256", with = "digits")]
    pub digest: Digest,
    /// The form in which it travels, if that is another one. A store has the content itself.
    #[serde(rename = "zstd", default, skip_serializing_if = "Option::is_none")]
    pub compressed: Option<Compressed>,
}

/// The compressed form of a file. It is smaller than the file.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct Compressed {
    /// Its size in bytes.
    pub size: u64,
    /// Its digest.
    #[serde(rename = "sha256", with = "digits")]
    pub digest: Digest,
}

impl Entry {
    /// The size and the digest that the file has in a bundle's file, and in a registry.
    pub(crate) fn transferred(&self) -> BlobRequest {
        let (size, digest) =
            self.compressed.map_or((self.size, self.digest), |form| (form.size, form.digest));
        BlobRequest { digest, size }
    }
}

/// The code of one module for one processor.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct CompiledCode {
    /// The module's digest.
    pub module: Digest,
    /// The processor, as `--compile-for` names it.
    pub processor: String,
    /// The variant of the engine that the code is for, such as `aarch64-256m`.
    pub engine: String,
    /// Its file in the bundle.
    pub path: String,
    /// Whether that file is [compressed](crate::compress), also in a store: a machine needs one of the variants, and only once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_compressed: bool,
}

/// When `${VAR}` in the manifests of a bundle is replaced.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
pub enum Substitution {
    /// Never: the bundle has no variables, or was made before there were any.
    #[default]
    Never,
    /// If the site supplies variables. Versions before 0.8 have made bundles without a version so.
    IfConfigured,
    /// Always, so that defaults apply at a site without variables.
    Always,
}

/// A digest without the name of its algorithm.
mod digits {
    use sampan_images::Digest;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(digest: &Digest, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&digest.hex())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Digest, D::Error> {
        Digest::from_hex(&String::deserialize(from)?)
            .ok_or_else(|| D::Error::custom("malformed SHA-256 hash"))
    }
}

impl Contents {
    /// The table of an empty bundle.
    #[must_use]
    pub fn new(name: &str, version: Option<Version>) -> Self {
        Self { format: FIRST_FORMAT, name: name.to_owned(), version, ..Self::default() }
    }

    /// The total size of its files as they travel, in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.files.values().fold(0, |sum, entry| sum.saturating_add(entry.transferred().size))
    }

    /// The same table with only the files that hold no Secrets.
    pub(crate) fn without_manifests(&self) -> Self {
        let mut rest = self.clone();
        rest.files.remove(MANIFESTS);
        rest
    }

    /// Whether replacing the other bundle by this one would go back.
    #[must_use]
    pub fn is_older_than(&self, other: &Self) -> bool {
        self.version < other.version
    }

    /// Parses a table without looking at its signature.
    pub(crate) fn parse(list: &[u8]) -> Result<Self, BundleError> {
        #[derive(Deserialize)]
        struct Format {
            version: u32,
        }
        let invalid = |error: serde_json::Error| BundleError::Format(FormatError::Json(error));
        let Format { version } = serde_json::from_slice(list).map_err(invalid)?;
        if !(FIRST_FORMAT..=LATEST_FORMAT).contains(&version) {
            return Err(BundleError::Format(FormatError::UnsupportedVersion(version)));
        }
        let contents: Self = serde_json::from_slice(list).map_err(invalid)?;
        if let Some(path) = contents.files.keys().find(|path| !is_plain(path)) {
            return Err(BundleError::Format(FormatError::ForbiddenPath(path.clone())));
        }
        let mut named = contents.compiled.iter().map(|code| &code.path).chain(contents.volumes.values());
        if let Some(path) = named.find(|path| !contents.files.contains_key(*path)) {
            return Err(BundleError::Format(FormatError::Missing(path.clone())));
        }
        Ok(contents)
    }
}

/// Whether a path stays below a bundle's directory, and is not that of the table or its signature.
fn is_plain(path: &str) -> bool {
    !["", LIST, SIGNATURE].contains(&path)
        && Path::new(path).components().all(|part| matches!(part, Component::Normal(_)))
}

/// A table of contents with the bytes that are signed, and their signature.
#[derive(Clone, Debug)]
pub(crate) struct Signed {
    pub(crate) contents: Contents,
    pub(crate) list: Vec<u8>,
    pub(crate) signature: Vec<u8>,
}

impl Signed {
    /// Signs a table, in the earliest format that can hold it.
    pub(crate) fn sign(mut contents: Contents, key: &PrivateKey) -> Result<Self, BundleError> {
        let is_plain = contents.linux_images.is_empty() && contents.substitution != Substitution::Always;
        let is_compressed = contents.files.values().any(|entry| entry.compressed.is_some());
        contents.format = if is_compressed || !contents.volumes.is_empty() {
            LATEST_FORMAT
        } else if contents.uses_engine {
            THIRD_FORMAT
        } else if is_plain {
            FIRST_FORMAT
        } else {
            SECOND_FORMAT
        };
        let list = serde_json::to_vec(&contents).map_err(std::io::Error::from)?;
        if list.len() as u64 > LONGEST_LIST {
            return Err(BundleError::Format(FormatError::TooManyFiles));
        }
        Ok(Self { contents, signature: key.sign(&list)?, list })
    }

    /// Parses a table if one of the keys has signed it.
    pub(crate) fn verify(list: Vec<u8>, signature: Vec<u8>, keys: &[PublicKey]) -> Result<Self, BundleError> {
        if !keys.iter().any(|key| key.verify(&list, &signature).is_ok()) {
            return Err(BundleError::Signature);
        }
        Ok(Self { contents: Contents::parse(&list)?, list, signature })
    }

    /// The digest of the bundle, which is the same in a file and in a registry.
    pub(crate) fn digest(&self) -> Digest {
        Digest::of(&self.list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_lead_nowhere_else() {
        for path in ["../a", "/a", "a/../../b", "", LIST] {
            assert!(!is_plain(path), "{path}");
        }
        assert!(is_plain("a/b"));
    }

    #[test]
    fn a_table_of_the_first_format_has_no_version_and_no_variables() {
        let hash = Digest::of(b"{}").hex();
        let list = format!(
            r#"{{"version":1,"name":"shop","images":[],"files":{{"manifests.json":{{"size":2,"sha256":"{hash}"}}}}}}"#
        );
        let old = Contents::parse(list.as_bytes()).unwrap();
        assert_eq!((old.version.as_ref(), old.substitution, old.size()), (None, Substitution::Never, 2));
        let new = Contents::new("shop", "0".parse().ok());
        assert!(old.is_older_than(&new) && !new.is_older_than(&old) && !old.is_older_than(&old));
        assert!(Contents::parse(br#"{"version":5}"#).unwrap_err().to_string().contains("version 5"));
    }

    #[test]
    fn sboms_change_neither_the_format_nor_the_table_of_a_bundle_without_them() {
        let key = PrivateKey::parse(&crate::generate().unwrap().0).unwrap();
        let mut contents = Contents::new("shop", None);
        let list = Signed::sign(contents.clone(), &key).unwrap().list;
        let expected = r#"{"version":1,"name":"shop","images":[],"substitution":"Never","files":{}}"#;
        assert_eq!(String::from_utf8(list).unwrap(), expected);
        contents.sboms.insert("orders:1".to_owned(), "sbom/a.json".to_owned());
        assert_eq!(Signed::sign(contents, &key).unwrap().contents.format, FIRST_FORMAT);
    }

    #[test]
    fn only_a_bundle_that_needs_it_has_the_later_format() {
        let key = PrivateKey::parse(&crate::generate().unwrap().0).unwrap();
        for (substitution, uses_engine, format) in [
            (Substitution::IfConfigured, false, 1),
            (Substitution::Always, false, 2),
            (Substitution::Never, true, 3),
        ] {
            let contents =
                Contents { substitution, uses_engine, ..Contents::new("shop", "1.2".parse().ok()) };
            let list = Signed::sign(contents, &key).unwrap().list;
            assert_eq!(serde_json::from_slice::<serde_json::Value>(&list).unwrap()["version"], format);
        }
    }
}
