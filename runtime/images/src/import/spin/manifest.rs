//! A `spin.toml` with the modules and files that it names. Nothing is built or downloaded here.
//!
//! The image's ID is the digest of the locked application, which names all content by digests and has no local path.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::super::{Blob, ImportedImage, blob_of};
use super::assets;
use super::content::Contents;
use super::locked::Asset;
use super::schema::{self, Commands, Inputs, Mount, ParsedManifest, Source};
use crate::error::ImportError;
use crate::{Digest, ImageConfig, LibraryError};

/// The manifest's name in an application's directory.
const FILE: &str = "spin.toml";

/// The manifest of a Spin application whose triggers and fields are supported.
#[derive(Debug)]
pub struct SpinManifest {
    file: PathBuf,
    /// The absolute path to which the manifest's paths are relative.
    directory: PathBuf,
    /// Spin's cache of downloads, if the user has a home directory.
    cache: Option<PathBuf>,
    parsed: ParsedManifest,
}

/// How a component is built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpinBuild {
    /// The component's ID.
    pub component: String,
    /// The shell commands.
    pub commands: Vec<String>,
    /// Their working directory.
    pub directory: PathBuf,
    /// The existing files that it names in `watch`.
    pub sources: Vec<PathBuf>,
}

/// The image that importing a manifest yields.
#[derive(Clone, Debug)]
pub struct SpinImage {
    /// Its ID.
    pub id: Digest,
    /// The configurations of its components, without their files.
    pub configs: Vec<ImageConfig>,
}

impl SpinManifest {
    /// The manifest that a path means: a `.toml` file, or the `spin.toml` of a directory.
    #[must_use]
    pub fn find(path: &Path) -> Option<PathBuf> {
        let file = if path.is_dir() { path.join(FILE) } else { path.to_owned() };
        (file.extension().is_some_and(|extension| extension == "toml") && file.is_file()).then_some(file)
    }

    /// Reads a manifest; its modules need not exist yet.
    ///
    /// # Errors
    /// When it is invalid, or the application cannot run here.
    pub fn read(file: &Path) -> Result<Self, LibraryError> {
        Self::open(file).map_err(|error| error.of(file))
    }

    pub(in crate::import) fn open(file: &Path) -> Result<Self, ImportError> {
        let (bytes, _lease) = crate::import::layout::read_document(file, "the manifest")?;
        let parsed = schema::parse(
            &sampan_util::text::decode(&bytes).map_err(|error| ImportError::Broken(error.to_string()))?,
        )?;
        let directory =
            file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let directory = fs::canonicalize(directory).map_err(ImportError::io("reading", directory))?;
        let variable =
            |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let caches = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
        Ok(Self {
            file: file.to_owned(),
            directory,
            cache: caches.map(|path| path.join("spin/registry")),
            parsed,
        })
    }

    /// The application's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.parsed.name
    }

    /// The builds of its components; one that several of them share is listed once.
    #[must_use]
    pub fn builds(&self) -> Vec<SpinBuild> {
        let mut builds: Vec<SpinBuild> = Vec::new();
        for inputs in &self.parsed.inputs {
            let Some(build) = &inputs.build else { continue };
            let commands = match &build.command {
                Commands::One(command) => vec![command.clone()],
                Commands::Several(commands) => commands.clone(),
            };
            let directory = self.directory.join(&build.workdir);
            let found = build.watch.iter().filter_map(|pattern| assets::matching(&directory, pattern).ok());
            let sources: Vec<_> = found.flatten().collect();
            match builds.iter_mut().find(|known| known.commands == commands && known.directory == directory) {
                Some(known) => known.sources.extend(sources),
                None => builds.push(SpinBuild { component: inputs.id.clone(), commands, directory, sources }),
            }
        }
        builds
    }

    /// The existing files that the builds name in `watch`.
    #[must_use]
    pub fn build_sources(&self) -> Vec<PathBuf> {
        self.builds().into_iter().flat_map(|build| build.sources).collect()
    }

    /// The modules, files and directories that the manifest names by their paths.
    #[must_use]
    pub fn paths(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for inputs in &self.parsed.inputs {
            if let Source::Local(module) = &inputs.source {
                paths.push(self.directory.join(module));
            }
            for mount in &inputs.files {
                let (Mount::Pattern(source) | Mount::Placement { source, .. }) = mount;
                paths.push(self.directory.join(source));
            }
        }
        paths
    }

    /// Makes the image as an import would, and keeps only its description.
    ///
    /// # Errors
    /// Those of the import.
    pub fn inspect(&self) -> Result<SpinImage, LibraryError> {
        let staging = tempfile::tempdir()
            .map_err(LibraryError::io("creating a directory in", &std::env::temp_dir()))?;
        let image = self.image(staging.path()).map_err(|error| error.of(&self.file))?;
        let configs = image.components().map(|component| component.config.clone()).collect();
        Ok(SpinImage { id: image.id, configs })
    }

    /// Reads the modules and files; what is made of them is written to `staging`.
    pub(in crate::import) fn image(&self, staging: &Path) -> Result<ImportedImage, ImportError> {
        let (mut locked, mut contents) = (self.parsed.locked.clone(), Contents::new(staging));
        let used: BTreeSet<String> = locked.plan()?.into_iter().map(|(component, _)| component.id).collect();
        let components = locked.components.iter_mut().zip(&self.parsed.inputs);
        for (component, inputs) in components.filter(|(_, inputs)| used.contains(&inputs.id)) {
            let within = |error: ImportError| error.within(&format!("the Spin component {:?}", inputs.id));
            component.source = contents.add(self.module(inputs).map_err(within)?);
            let files =
                assets::select(&self.directory, &inputs.files, &inputs.exclude_files).map_err(within)?;
            for (path, file) in files {
                let content = contents.add(blob_of(&file)?);
                component
                    .files
                    .push(Asset { content, path: assets::utf8(&path).map_err(within)?.to_owned() });
            }
        }
        let (first, others) = contents.components(locked.plan()?)?;
        let path = staging.join("spin.lock");
        let written =
            serde_json::to_vec(&locked).map_err(std::io::Error::from).and_then(|json| fs::write(&path, json));
        written.map_err(ImportError::io("writing", &path))?;
        let document = blob_of(&path)?;
        Ok(ImportedImage {
            id: document.digest,
            digests: BTreeSet::new(),
            first,
            others,
            documents: vec![document],
        })
    }

    fn module(&self, inputs: &Inputs) -> Result<Blob, ImportError> {
        match &inputs.source {
            Source::Local(source) => {
                let path = self.directory.join(source);
                if !path.is_file() {
                    return Err(ImportError::broken(format!(
                        "its module {source} does not exist; build it first, for example with 'spin build'"
                    )));
                }
                blob_of(&path)
            }
            Source::Remote { url, digest } => {
                let directories =
                    self.cache.iter().flat_map(|cache| [cache.join("wasm"), cache.join("data")]);
                let mut cached =
                    directories.filter_map(|directory| blob_of(&directory.join(digest.to_string())).ok());
                cached.find(|blob| blob.digest == *digest).ok_or_else(|| {
                    ImportError::unsupported(format!(
                        "its module {url} is not in Spin's cache (~/.cache/spin/registry); run 'spin up' once, \
                         or download the module and name its path as the source"
                    ))
                })
            }
            // Spin's cache has modules by digests, and only the registry knows that of a version.
            Source::Registry { package, version } => Err(ImportError::unsupported(format!(
                "its module is the package {package}@{version} of a registry; download it with 'wkg get' and name \
                 its path as the source, or publish the application with 'spin registry push'"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn module() -> Vec<u8> {
        wat::parse_str(r#"(module (func (export "_start")))"#).unwrap()
    }

    fn text(source: &str) -> String {
        format!(
            "spin_manifest_version = 2\n[application]\nname = 'app'\n[[trigger.command]]\ncomponent = 'a'\n\
             [component.a]\nsource = {source}\nfiles = ['*.txt']\n\
             [component.a.build]\ncommand = ['x', 'y']\nwatch = ['*.txt']\n\
             [component.library]\nsource = 'absent.wasm'\nbuild.command = ['x', 'y']\n"
        )
    }

    fn application(manifest: &[u8], asset: &str) -> (tempfile::TempDir, SpinManifest) {
        let directory = tempfile::tempdir().unwrap();
        for (name, content) in
            [(FILE, manifest), ("a.wasm", module().as_slice()), ("a.txt", asset.as_bytes())]
        {
            fs::write(directory.path().join(name), content).unwrap();
        }
        let manifest = SpinManifest::read(&SpinManifest::find(directory.path()).unwrap()).unwrap();
        let cache = Some(directory.path().join("cache"));
        (directory, SpinManifest { cache, ..manifest })
    }

    #[test]
    fn the_id_depends_on_the_content_and_not_on_the_directory_or_the_encoding() {
        let id = |manifest: &[u8], asset: &str| {
            let (_directory, manifest) = application(manifest, asset);
            manifest.inspect().unwrap().id
        };
        let plain = text("'a.wasm'");
        let windows = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
        let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let expected = id(plain.as_bytes(), "1");
        assert_eq!([id(windows.as_bytes(), "1"), id(&wide, "1")], [expected; 2]);
        assert_ne!(id(plain.as_bytes(), "2"), expected);
    }

    #[test]
    fn a_shared_build_is_listed_once_with_its_sources() {
        let (_directory, manifest) = application(text("'a.wasm'").as_bytes(), "");
        let directory = manifest.directory.clone();
        let sources = vec![directory.join("a.txt")];
        assert_eq!(manifest.build_sources(), sources);
        let commands = vec!["x".to_owned(), "y".to_owned()];
        assert_eq!(manifest.builds(), [SpinBuild { component: "a".into(), commands, directory, sources }]);
    }

    #[test]
    fn a_url_is_looked_up_in_spins_cache_and_other_missing_modules_get_a_cure() {
        let digest = Digest::of(&module());
        let source = format!("{{ url = 'https://a.test/a.wasm', digest = '{digest}' }}");
        let (directory, manifest) = application(text(&source).as_bytes(), "");
        let cached = directory.path().join(format!("cache/wasm/{digest}"));
        fs::create_dir_all(cached.parent().unwrap()).unwrap();
        fs::write(&cached, "damaged").unwrap();
        assert!(manifest.inspect().unwrap_err().to_string().contains("run 'spin up' once"));
        fs::write(&cached, module()).unwrap();
        manifest.inspect().unwrap();
        for (source, cure) in
            [("'b.wasm'", "spin build"), ("{ package = 'a:b', version = '1.0.0' }", "wkg get")]
        {
            let (_directory, manifest) = application(text(source).as_bytes(), "");
            let error = manifest.inspect().unwrap_err().to_string();
            assert!(error.contains("component \"a\"") && error.contains(cure), "{error}");
        }
    }
}
