//! `sampan.yaml`: how the modules of a project are built, and where its manifests are.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use sampan_images::ImageSource;
use sampan_util::text;
use serde::Deserialize;

use super::build_command::run_build;
use super::builds::{BuildKey, Builds};
use super::stamps::{self, Stamps};
use super::variables;
use sampan_base::error::{CommandError, WithContext};

/// The project file: a folder that contains it is a project.
pub(crate) const FILE: &str = "sampan.yaml";
const MANIFESTS: &str = "manifests";
/// How many digits of the module's hash are in an image's tag.
const DIGITS: usize = 12;

/// A folder with modules to build.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(super) struct Project {
    #[serde(skip)]
    pub(super) folder: PathBuf,
    /// Files and folders of manifests. The default is `manifests`, in a project with parts only if that exists.
    #[serde(default, rename = "manifests")]
    named_manifests: Option<Vec<PathBuf>>,
    /// The same with those of the parts.
    #[serde(skip)]
    pub(super) manifests: Vec<PathBuf>,
    /// Its own, and those of the parts.
    #[serde(default)]
    pub(super) images: Vec<Image>,
    /// The folders of the projects that belong to this one. A part's own parts are added.
    #[serde(default, deserialize_with = "nullable")]
    pub(super) parts: Vec<PathBuf>,
    #[serde(default)]
    pub(super) devices: Option<Devices>,
}

/// The machines on which the application is to run.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Devices {
    /// Their processors, as for `--compile-for`.
    pub processors: Vec<String>,
    /// The memory of the smallest one, as a quantity.
    pub memory: String,
}

/// An image that is made from a module, from files, or from the archive of a Linux image.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(super) struct Image {
    /// The image's name in the manifests.
    pub(super) name: String,
    /// The folder of its part, relative to the project's. Its paths are relative to that.
    #[serde(skip)]
    part: PathBuf,
    /// The shell command that builds it; `None` if its files exist already.
    #[serde(default)]
    build: Option<String>,
    /// The module's file, or the name of the built-in engine.
    #[serde(default)]
    module: Option<PathBuf>,
    /// The archive of a Linux image.
    #[serde(default)]
    linux: Option<PathBuf>,
    /// The directory whose content the image has beside the module. Without a module, it is the image of a volume.
    #[serde(default)]
    files: Option<PathBuf>,
    /// The source files of the module, which `--watch` checks for changes.
    #[serde(default = "everything")]
    sources: Vec<PathBuf>,
}

/// What an image is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, Deserialize)]
pub enum ImageUse {
    /// Containers run it as WebAssembly.
    WebAssembly,
    /// Linux containers run it.
    Linux,
    /// Pods mount it.
    Volume,
}

/// A built image, and its names.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, Deserialize)]
pub struct Module {
    /// The image's name in the manifests.
    pub name: String,
    /// The name with the hash of the module and its files in the tag: each build has another image name, so that the cluster rolls it
    /// out.
    pub image: String,
    /// What is imported: the module with its files, a `spin.toml`, an archive, or the files of a volume.
    pub source: ImageSource,
    /// Where it is imported.
    pub used_as: ImageUse,
}

fn everything() -> Vec<PathBuf> {
    vec![".".into()]
}

/// `parts:` without an item is null.
fn nullable<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<PathBuf>, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

impl Image {
    fn source(&self, project: &Path) -> Result<(ImageSource, ImageUse), CommandError> {
        let (source, used_as) = match (&self.module, &self.linux, &self.files) {
            (Some(file), None, files) => {
                (ImageSource { file: file.clone(), files: files.clone() }, ImageUse::WebAssembly)
            }
            (None, Some(archive), None) => (ImageSource::new(archive), ImageUse::Linux),
            (None, None, Some(files)) => (ImageSource::new(files), ImageUse::Volume),
            _ => {
                let name = &self.name;
                return Err(CommandError::new(format!(
                    "image {name} must have either `module`, or `linux`, or only `files`"
                )));
            }
        };
        let source = source.below(&project.join(&self.part));
        let values = source.files.as_ref().unwrap_or(&source.file).join(variables::FILE);
        if values.exists() {
            return Err(CommandError::new(format!(
                "image {} would include the secrets in {}; move its files into a directory of their own",
                self.name,
                values.display()
            )));
        }
        Ok((source, used_as))
    }

    /// The module or the archive.
    fn program(&self) -> Option<PathBuf> {
        Some(self.part.join(self.module.as_ref().or(self.linux.as_ref())?))
    }
}

impl Project {
    /// Reads the project in a folder, with its parts; `None` if the folder has no project file.
    pub(super) fn of(folder: &Path) -> Result<Option<Self>, CommandError> {
        let file = folder.join(FILE);
        if !file.is_file() {
            return Ok(None);
        }
        let wrong = || file.display().to_string();
        let mut project = Self::parse(&text::read(&file).with_context(wrong)?).with_context(wrong)?;
        folder.clone_into(&mut project.folder);
        let default = Some(PathBuf::from(MANIFESTS))
            .filter(|name| project.parts.is_empty() || folder.join(name).exists());
        project.manifests = project.named_manifests.clone().unwrap_or_else(|| Vec::from_iter(default));
        for name in project.parts.clone() {
            project.add_part(&name).with_context(wrong)?;
        }
        let mut names = BTreeSet::new();
        if let Some(image) = project.images.iter().find(|image| !names.insert(&image.name)) {
            return Err(CommandError::caused(wrong(), format!("two images have the name {}", image.name)));
        }
        Ok(Some(project))
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let read = serde_saphyr::from_str(&sampan_manifests::without_empty_documents(text));
        // Only the first line: the others quote the text around the error.
        read.map_err(|error| error.to_string().lines().next().unwrap_or_default().to_owned())
    }

    fn add_part(&mut self, name: &Path) -> Result<(), CommandError> {
        let mut steps = name.components().filter(|step| *step != Component::CurDir).peekable();
        let is_inside = steps.peek().is_some() && steps.all(|step| matches!(step, Component::Normal(_)));
        let part = if is_inside { Self::of(&self.folder.join(name))? } else { None };
        let missing = || format!("the part {} is not a folder of this project with a {FILE}", name.display());
        let part = part.ok_or_else(|| CommandError::new(missing()))?;
        if let Some(devices) = part.devices
            && *self.devices.get_or_insert_with(|| devices.clone()) != devices
        {
            return Err(CommandError::new(format!("the part {} names other `devices`", name.display())));
        }
        self.manifests.extend(part.manifests.iter().map(|place| name.join(place)));
        self.parts.extend(part.parts.iter().map(|inner| name.join(inner)));
        self.images
            .extend(part.images.into_iter().map(|image| Image { part: name.join(&image.part), ..image }));
        Ok(())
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

    /// The project files, of the parts too.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let of_parts = self.parts.iter().map(|part| self.folder.join(part).join(FILE));
        of_parts.chain([self.folder.join(FILE)]).collect()
    }

    /// The files of all modules and archives.
    pub(super) fn modules(&self) -> Vec<PathBuf> {
        self.images.iter().filter_map(Image::program).map(|program| self.folder.join(program)).collect()
    }

    /// The sources of all images.
    pub(super) fn all_sources(&self) -> Vec<PathBuf> {
        self.images.iter().flat_map(|image| self.source_paths(image)).collect()
    }

    fn source_paths(&self, image: &Image) -> Vec<PathBuf> {
        image.sources.iter().map(|source| self.folder.join(&image.part).join(source)).collect()
    }

    /// The modules and the directories of files that a user changes, and no build: they go into the images as they are.
    pub(super) fn given_files(&self) -> Vec<PathBuf> {
        let mut given = Vec::new();
        for image in &self.images {
            let is_built = image.build.is_some();
            if !is_built {
                given.extend(image.program());
            }
            let files = image.files.as_ref().map(|files| image.part.join(files));
            given.extend(files.filter(|files| !is_built || !stamps::is_generated(&self.folder, files)));
        }
        given.into_iter().map(|path| self.folder.join(path)).collect()
    }

    /// The state of an image's sources. Manifests, other parts and the modules of other images count only if the image names them.
    fn sources(&self, image: &Image, manifests: &[PathBuf]) -> Stamps {
        let paths = self.source_paths(image);
        let parts = self.parts.iter().map(|part| self.folder.join(part));
        let others: Vec<_> = parts.filter(|part| !paths.iter().any(|path| path.starts_with(part))).collect();
        let (directories, files): (Vec<_>, Vec<_>) = paths.into_iter().partition(|path| path.is_dir());
        let mut stamps = Stamps::default();
        for directory in directories {
            stamps.add_sources(&directory, &others);
        }
        stamps.remove(manifests.iter().chain(&self.modules()));
        let own = Vec::from_iter(image.program().map(|program| self.folder.join(program)));
        for file in files {
            stamps.add(&file, &own);
        }
        stamps
    }

    fn build_image(&self, image: &Image, builds: &mut Builds) -> Result<Module, CommandError> {
        let name = image.name.clone();
        let (source, used_as) = image.source(&self.folder)?;
        if let Some(command) = &image.build {
            let directory = self.folder.join(&image.part);
            let key = BuildKey {
                directory: directory.clone(),
                commands: vec![command.clone()],
                name: name.clone(),
            };

            let sources = self.sources(image, &builds.manifests);
            let is_current = builds.check(&key, &sources);
            let has_module = source.names_engine() || source.file.exists();
            let is_complete = has_module && source.files.as_deref().is_none_or(Path::is_dir);
            if is_current && !is_complete {
                // `check` has not counted this build.
                builds.count += 1;
            }
            if !is_current || !is_complete {
                run_build("image", &name, command, &directory)?;
                // A build may write among its sources. The caller finds out what a user has changed meanwhile.
                let sources = self.sources(image, &builds.manifests);
                builds.record(key, sources);
            }
        }
        let id = if used_as == ImageUse::Volume { source.volume_id() } else { source.id() };
        let id = id.with_context(|| format!("image {name}"))?;
        Ok(Module { image: tagged(&name, &id.hex()), name, source, used_as })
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
        assert!(told("images: [{name: app, module: a.wasm, linux: a.tar}]").contains("must have either"));
        assert!(
            told("images: [{name: a, files: x}, {name: a, files: y}]").contains("two images have the name a")
        );
        for part in ["none", ".", "../x"] {
            assert!(told(&format!("parts: [{part}]")).contains("is not a folder of this project"), "{part}");
        }
        std::fs::write(folder.path().join(variables::FILE), "").unwrap();
        assert!(told("images: [{name: a, files: .}]").contains("would include the secrets"));
        std::fs::create_dir(folder.path().join("part")).unwrap();
        std::fs::write(folder.path().join("part").join(FILE), "devices: {processors: [], memory: 1Gi}")
            .unwrap();
        assert_eq!(project("parts: [part]").unwrap().devices.unwrap().memory, "1Gi");
        assert!(told("{parts: [part], devices: {processors: [], memory: 2Gi}}").contains("other `devices`"));
        assert!(told("image: []").contains("image"), "an unknown field");
    }
}
