//! Makes bundles.

use std::fs::{self, File};
use std::path::PathBuf;

use sampan_bundle::{Contents, MANIFESTS, PrivateKey, PublicKey, Store, Substitution};
use tempfile::TempDir;

/// The size of the file that all versions share.
pub(crate) const LARGE: usize = 300_000;

pub(crate) struct Vendor {
    pub(crate) directory: TempDir,
    key: PrivateKey,
    pub(crate) keys: Vec<PublicKey>,
}

impl Vendor {
    pub(crate) fn new() -> Self {
        let (private, public) = sampan_bundle::generate().unwrap();
        let (key, keys) = (PrivateKey::parse(&private).unwrap(), PublicKey::parse_all(&public).unwrap());
        Self { directory: tempfile::tempdir().unwrap(), key, keys }
    }

    pub(crate) fn store(&self) -> Store {
        Store::new(&self.directory.path().join("store"))
    }

    pub(crate) fn make(&self, version: &str) -> PathBuf {
        self.make_with(version, Substitution::Never)
    }

    pub(crate) fn make_with(&self, version: &str, substitution: Substitution) -> PathBuf {
        let files = tempfile::tempdir().unwrap();
        fs::create_dir(files.path().join("images")).unwrap();
        fs::write(files.path().join("images/empty"), "").unwrap();
        fs::write(files.path().join("images/large"), vec![7_u8; LARGE]).unwrap();
        let object = serde_json::json!({"kind": "ConfigMap", "data": {"version": version, "a": "${A:=x}"}});
        fs::write(files.path().join(MANIFESTS), serde_json::json!({"items": [object]}).to_string()).unwrap();
        let mut contents = Contents::new("shop", Some(version.parse().unwrap()));
        contents.substitution = substitution;
        let file = self.directory.path().join(version);
        sampan_bundle::write(files.path(), contents, &self.key, &mut File::create(&file).unwrap()).unwrap();
        file
    }
}
