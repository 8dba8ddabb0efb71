//! `sampan.yaml`: how the modules of a project are built, and where its manifests are.

use std::path::{Path, PathBuf};

use sampan_images::ImageSource;
use sampan_util::text;
use serde::Deserialize;

use super::build_command::run_build;
use super::builds::{BuildKey, Builds};
use super::stamps::{self, Stamps};
use sampan_base::error::{CommandError, WithContext};

/// The project file: a folder that contains it is a project.
pub(crate) const FILE: &str = "sampan.yaml";
/// How many digits of the module's hash are in an image's tag.
const DIGITS: usize = 12;

/// A folder with modules to build.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(super) struct Project {
    #[serde(skip)]
    pub(super) folder: PathBuf,
    /// Files and folders of manifests.
    #[serde(default = "manifests")]
    pub(super) manifests: Vec<PathBuf>,
    #[serde(default)]
    pub(super) images: Vec<Image>,
}

/// An image that is made from a module.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(super) struct Image {
    /// The image's name in the manifests.
    pub(super) name: String,
    /// The shell command that builds the module; `None` if the module exists already.
    #[serde(default)]
    build: Option<String>,
    /// The module's file, or the name of the built-in engine.
    pub(super) module: PathBuf,
    /// The directory whose content the image has beside the module.
    #[serde(default)]
    files: Option<PathBuf>,
    /// The source files of the module, which `--watch` checks for changes.
    #[serde(default = "everything")]
    pub(super) sources: Vec<PathBuf>,
}

/// A built module, and the names of its image.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, Deserialize)]
pub struct Module {
    /// The image's name in the manifests.
    pub name: String,
    /// The name with the hash of the module and its files in the tag: each build has another image name, so that the cluster rolls it
    /// out.
    pub image: String,
    /// What is imported: the module with its files, or a `spin.toml`.
    pub source: ImageSource,
}

fn manifests() -> Vec<PathBuf> {
    vec!["manifests".into()]
}

fn everything() -> Vec<PathBuf> {
    vec![".".into()]
}

impl Project {
    /// Reads the project in a folder; `None` if the folder has no project file.
    pub(super) fn of(folder: &Path) -> Result<Option<Self>, CommandError> {
        let file = folder.join(FILE);
        if !file.is_file() {
            return Ok(None);
        }
        let wrong = || file.display().to_string();
        let text = text::read(&file).with_context(wrong)?;
        let read = serde_saphyr::from_str::<Self>(&sampan_manifests::without_empty_documents(&text));
        // Only the first line: the others quote the text around the error.
        let read = read.map_err(|error| error.to_string().lines().next().unwrap_or_default().to_owned());
        let mut project = read.with_context(wrong)?;
        folder.clone_into(&mut project.folder);
        Ok(Some(project))
    }

    /// Builds the modules, except those whose sources are as they were at their last build.
    ///
    /// # Errors
    /// When a build command fails (its output is on the terminal), or does not create the module.
    pub(super) fn build(&self, builds: &mut Builds) -> Result<Vec<Module>, CommandError> {
        self.images.iter().map(|image| self.build_image(image, builds)).collect()
    }

    /// Whether it builds images, each only from some of its files.
    pub(super) fn names_its_sources(&self) -> bool {
        let builds = self.images.iter().any(|image| image.build.is_some());
        builds && self.images.iter().all(|image| image.sources != everything())
    }

    /// The files of all modules.
    pub(super) fn modules(&self) -> Vec<PathBuf> {
        self.images.iter().map(|image| self.folder.join(&image.module)).collect()
    }

    /// The modules and the directories of files that a user changes, and no build: they go into the images as they are.
    pub(super) fn given_parts(&self) -> Vec<PathBuf> {
        let mut parts = Vec::new();
        for image in &self.images {
            let is_built = image.build.is_some();
            if !is_built {
                parts.push(&image.module);
            }
            parts.extend(
                image.files.iter().filter(|files| !is_built || !stamps::is_generated(&self.folder, files)),
            );
        }
        parts.into_iter().map(|part| self.folder.join(part)).collect()
    }

    /// The state of an image's sources. Manifests and the modules of other images count only if the image names them.
    fn sources(&self, image: &Image, manifests: &[PathBuf]) -> Stamps {
        let paths = image.sources.iter().map(|source| self.folder.join(source));
        let (directories, files): (Vec<_>, Vec<_>) = paths.partition(|path| path.is_dir());
        let mut stamps = Stamps::default();
        for directory in directories {
            stamps.add_sources(&directory, &[]);
        }
        stamps.remove(manifests.iter().chain(&self.modules()));
        for file in files {
            stamps.add(&file, &[self.folder.join(&image.module)]);
        }
        stamps
    }

    fn build_image(&self, image: &Image, builds: &mut Builds) -> Result<Module, CommandError> {
        let name = image.name.clone();
        let source =
            ImageSource { file: image.module.clone(), files: image.files.clone() }.below(&self.folder);
        if let Some(command) = &image.build {
            let key = BuildKey {
                directory: self.folder.clone(),
                commands: vec![command.clone()],
                name: name.clone(),
            };

            let sources = self.sources(image, &builds.manifests);
            let is_current = builds.check(&key, &sources);
            let has_module = source.names_engine() || source.file.is_file();
            let is_complete = has_module && source.files.as_deref().is_none_or(Path::is_dir);
            if is_current && !is_complete {
                // `check` has not counted this build.
                builds.count += 1;
            }
            if !is_current || !is_complete {
                run_build("image", &name, command, &self.folder)?;
                // A build may write among its sources. The caller finds out what a user has changed meanwhile.
                let sources = self.sources(image, &builds.manifests);
                builds.record(key, sources);
            }
        }
        let id = source.id().with_context(|| format!("image {name}"))?;
        Ok(Module { image: tagged(&name, &id.hex()), name, source })
    }
}

/// `app` becomes `app:0123…`, and `registry:5000/app:v1` becomes `registry:5000/app:v1-0123…`.
pub(super) fn tagged(name: &str, hash: &str) -> String {
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    format!("{name}{}{}", if has_tag { '-' } else { ':' }, hash.get(..DIGITS).unwrap_or(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_have_names_of_their_own() {
        let hash = "0123456789abcdef";
        assert_eq!(tagged("app", hash), "app:0123456789ab");
        assert_eq!(tagged("registry:5000/app", hash), "registry:5000/app:0123456789ab");
        assert_eq!(tagged("registry:5000/app:v1", hash), "registry:5000/app:v1-0123456789ab");
    }

    #[test]
    fn a_project_builds_its_modules_and_says_which_one_fails() {
        let folder = tempfile::tempdir().unwrap();
        let project = |text: &str| {
            std::fs::write(folder.path().join(FILE), text).unwrap();
            Project::of(folder.path()).map(Option::unwrap).map_err(|error| sampan_util::error::chain(&error))
        };
        assert_eq!(Project::of(Path::new("/nowhere")).unwrap(), None);
        let good = project("images: [{name: app, build: 'printf x > a.wasm', module: a.wasm}]").unwrap();
        assert_eq!((good.manifests.len(), good.images[0].sources.len()), (1, 1));
        assert_eq!(good.build(&mut Builds::default()).unwrap()[0].image, "app:2d711642b726");
        let told = |text: &str| {
            project(text)
                .and_then(|project| {
                    project.build(&mut Builds::default()).map_err(|error| sampan_util::error::chain(&error))
                })
                .unwrap_err()
        };
        assert!(told("images: [{name: app, build: 'exit 3', module: a.wasm}]").contains("'exit 3' failed"));
        assert!(told("images: [{name: app, module: none.wasm}]").contains("none.wasm: No such file"));
        assert!(told("images: [{name: app, module: a.wasm, files: none}]").contains("none: No such file"));
        assert!(told("images: [{name: app, module: sampan/js}]").contains("needs a directory of files"));
        assert!(told("image: []").contains("image"), "an unknown field");
    }
}
