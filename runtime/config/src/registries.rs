//! The file with the settings of image registries, and a client that uses it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sampan_cri::ImageService;
use sampan_images::{Registries, RegistriesError, Registry, SignedImages};
use sampan_util::text;

use sampan_base::data_dir::REGISTRIES_FILE;

/// The file `registries.yaml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistriesFile {
    path: PathBuf,
    /// Whether an option names the file: then it must exist.
    named: bool,
}

impl RegistriesFile {
    /// The file in the option, else the one in the data directory.
    pub fn new(named: Option<PathBuf>, data_dir: &Path) -> Self {
        Self { named: named.is_some(), path: named.unwrap_or_else(|| data_dir.join(REGISTRIES_FILE)) }
    }

    /// A client that reads the file again for each pull.
    pub fn client(&self) -> Registry {
        let file = self.clone();
        Registry::new(Arc::new(move || file.read()))
    }

    /// A node's images without those that lack a signature which the file requires.
    pub fn require_signatures(
        &self,
        images: Arc<dyn ImageService>,
        data_dir: &Path,
        meter: &sampan_meter::Meter,
    ) -> Arc<dyn ImageService> {
        let client = self.client().with_meter(meter.clone());
        Arc::new(SignedImages::new(images, client, &self.path, &data_dir.join("images/signatures")))
    }

    fn read(&self) -> Result<Registries, RegistriesError> {
        let wrong = |error| RegistriesError::File { path: self.path.clone(), source: Box::new(error) };
        match text::read(&self.path) {
            Ok(text) => Registries::parse(&sampan_manifests::without_empty_documents(&text)).map_err(wrong),
            Err(error) if error.kind() == io::ErrorKind::NotFound && !self.named => Ok(Registries::default()),
            Err(error) => Err(wrong(error.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_read_whatever_editor_wrote_it() {
        let directory = tempfile::tempdir().unwrap();
        let file = RegistriesFile::new(None, directory.path());
        assert_eq!(file.read().unwrap(), Registries::default(), "there is none yet");
        let text = "mirrors:\r\n  docker.io:\r\n    endpoint: [\"http://a:1\"]\r\n";
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let plain = Registries::parse(text).unwrap();
        for content in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [&b"\xff\xfe"[..], &wide].concat(),
        ] {
            std::fs::write(directory.path().join(REGISTRIES_FILE), content).unwrap();
            assert_eq!(file.read().unwrap(), plain);
        }
        std::fs::write(directory.path().join(REGISTRIES_FILE), "mirror: {}").unwrap();
        let wrong = sampan_util::error::chain(&file.read().unwrap_err());
        assert!(wrong.contains("registries.yaml: ") && wrong.contains("mirror"), "{wrong}");
    }

    #[test]
    fn a_file_that_was_named_must_be_there() {
        let file = RegistriesFile::new(Some("/no/such/file".into()), Path::new("/"));
        assert!(
            sampan_util::error::chain(&file.read().unwrap_err()).starts_with("/no/such/file: No such file")
        );
    }
}
