//! The arguments of `sampan dev`: manifests, folders of manifests, charts and kustomizations, and projects and
//! Spin applications, whose modules are built first. With `--watch` all of these are checked for changes.

mod build_command;
mod builds;
mod ignored;
mod module;
mod outputs;
mod parts;
mod project;
mod remote;
mod render;
mod spin;
mod stamps;
mod variables;
mod workload;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_images::SpinManifest;
use serde_json::Value;

pub use parts::add_part;
pub use project::{Devices, ImageUse, Module};
pub use render::{is_standard_input, standard_input};
pub(crate) use stamps::READY;

use self::builds::Builds;
use self::outputs::Changes;
use self::project::{FILE, Project};
use self::render::Template;
use self::spin::Contribution;
use self::stamps::Stamps;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::print_notice;
use sampan_manifests::{self as manifests, Loaded, Manifest, ManifestError, random};

/// The pause between two checks for changes is so many times as long as a check, within these bounds.
const POLL_FACTOR: u32 = 100;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before a build is repeated because files have changed during it.
const REPEAT_PAUSE: Duration = Duration::from_millis(700);
/// How often that is done before a build is applied all the same.
const MAX_REPEATS: u32 = 6;
/// How often the other files of a project are checked, which may be many.
const UNWATCHED_INTERVAL: Duration = Duration::from_secs(5);

/// The name of standard input in the locations of manifests.
const INPUT: &str = "standard input";
/// The variable that names the file with the standard input of the process that has started this one.
pub(crate) const INPUT_VARIABLE: &str = "SAMPAN_DEV_INPUT";

/// The paths from which manifests and modules are read.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    paths: Vec<PathBuf>,
    /// The environment of the containers of Spin applications.
    variables: Vec<(String, String)>,
    /// Whether the files are watched for changes.
    pub(crate) watch: bool,
    /// The content when the command was started, read before the cluster starts.
    pub first: Content,
    /// Whether that has failed, and the error was printed.
    pub(crate) has_failed: bool,
    builds: Arc<Mutex<Builds>>,
    /// The state of the files when they were last read.
    seen: Arc<Mutex<Stamps>>,
    /// The text of standard input, if that is one of the paths.
    input: Option<Arc<str>>,
    /// Whether the objects stay as they are written, for a Release. It runs each hook of a chart at its time.
    is_for_release: bool,
    /// The socket of the process that reads the paths, if that is another one.
    remote: Option<PathBuf>,
}

/// The content of the sources.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Content {
    /// In the order in which they are applied.
    pub manifests: Vec<Manifest>,
    /// The modules that were built.
    pub modules: Vec<Module>,
    /// The devices that the last of the projects names.
    pub devices: Option<Devices>,
}

/// What the builds have made, and what is left to read.
#[derive(Default)]
struct Built {
    modules: Vec<Module>,
    to_load: Vec<PathBuf>,
    /// The objects that run Spin applications and single modules.
    generated: Vec<Manifest>,
    devices: Option<Devices>,
}

impl Sources {
    /// Whether a file gives values to variables.
    pub(crate) fn has_device_settings(&self) -> bool {
        self.paths.iter().any(|path| variables::file(path).exists())
    }

    /// Builds and reads everything for the first time, with an environment for the containers of Spin applications.
    ///
    /// # Errors
    /// With the first module that cannot be built, or all mistakes in the manifests.
    pub fn new(
        paths: Vec<PathBuf>,
        watch: bool,
        variables: Vec<(String, String)>,
    ) -> Result<Self, CommandError> {
        let mut sources = Self { input: read_input(&paths)?, paths, variables, watch, ..Self::default() };
        sources.first = sources.read()?;
        Ok(sources)
    }

    /// Like [`Sources::new`] with `watch`, but an error that a change of the files may correct is only printed.
    ///
    /// # Errors
    /// If one of the paths is neither a file nor a directory, which is usually a typing error.
    pub fn retrying(paths: Vec<PathBuf>, variables: Vec<(String, String)>) -> Result<Self, CommandError> {
        let mut sources =
            Self { input: read_input(&paths)?, paths, variables, watch: true, ..Self::default() };
        match sources.read() {
            Ok(content) => sources.first = content,
            Err(error) if sources.paths.iter().all(|path| path.is_file() || path.is_dir()) => {
                error.print();

                sources.has_failed = true;
            }
            Err(error) => return Err(error),
        }
        Ok(sources)
    }

    /// Builds and reads everything once. `adjust` may change the manifests and their errors before they are checked.
    pub fn read_once(
        paths: Vec<PathBuf>,
        adjust: &mut dyn FnMut(&mut Loaded),
    ) -> Result<Content, CommandError> {
        Self { input: read_input(&paths)?, paths, is_for_release: true, ..Self::default() }.read_with(adjust)
    }

    /// Whether no path was given.
    pub(crate) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// The absolute paths, under which the cluster records the applied objects.
    pub(crate) fn names(&self) -> impl Iterator<Item = String> {
        self.paths.iter().map(|path| name(path))
    }

    /// The path, as in [`Sources::names`], that contains a file.
    pub(crate) fn name_of(&self, file: &Path) -> Option<String> {
        let has_file = |path: &&PathBuf| {
            if is_standard_input(path) { file == Path::new(INPUT) } else { file.starts_with(path) }
        };
        self.paths.iter().find(has_file).map(|path| name(path))
    }

    /// Builds what has changed since the last call, and reads everything; blocks.
    pub(crate) fn read(&self) -> Result<Content, CommandError> {
        match &self.remote {
            Some(socket) => remote::read(socket),
            None => self.read_with(&mut |_| {}),
        }
    }

    fn read_with(&self, adjust: &mut dyn FnMut(&mut Loaded)) -> Result<Content, CommandError> {
        let Built { modules, to_load, generated, devices } = self.build_until_settled()?;
        let mut loaded = Loaded::default();
        for path in &to_load {
            let more = match (&self.input, Template::of(path)) {
                (Some(input), _) if is_standard_input(path) => render::parse(Path::new(INPUT), input)?,
                (_, Some(template)) => {
                    let mut rendered = template.render(path)?;
                    if template.is_chart {
                        random::mark(&mut rendered.manifests, &template.render(path)?.manifests);
                    }
                    if template.is_chart && !self.is_for_release {
                        rendered.manifests.retain(render::is_installed);
                    }
                    rendered
                }
                _ => manifests::load(std::slice::from_ref(path)),
            };
            loaded.manifests.extend(more.manifests);
            loaded.errors.extend(more.errors);
            loaded.others.extend(more.others);
        }
        if !self.is_for_release {
            let undefined = variables::fill_in(&mut loaded, &variables::read(&self.paths)?);
            if !undefined.is_empty() {
                sampan_base::output::warn(&variables::warning(&undefined));
            }
        }
        loaded.manifests.extend(generated);
        adjust(&mut loaded);
        if !loaded.errors.is_empty() {
            return Err(report(&loaded.errors));
        }
        for file in &loaded.others {
            sampan_base::output::print(&format!(
                "{} is skipped: it contains no Kubernetes object\n",
                file.display()
            ));
        }
        manifests::sort(&mut loaded.manifests);
        for manifest in &mut loaded.manifests {
            name_images(&mut manifest.object, &modules);
            name_volumes(&mut manifest.object, &modules);
            if !self.is_for_release {
                random::encode_strings(&mut manifest.object);
            }
        }
        Ok(Content { manifests: loaded.manifests, modules, devices })
    }

    /// Builds, and with `--watch` does so again while sources are saved during the builds.
    fn build_until_settled(&self) -> Result<Built, CommandError> {
        let mut builds = self.builds.lock();
        if !self.watch {
            return self.build(&mut builds);
        }
        let mut before = self.stamps();
        builds.outputs.record_saved(&self.seen.lock().changes(&before));
        // If the reading panics, the same files must not count as changed again.
        self.seen.lock().clone_from(&before);
        let mut repeats = 0;
        loop {
            let count = builds.count;
            let built = self.build(&mut builds);
            let after = self.stamps();
            let mut changes = if builds.count == count {
                Changes { saved: before.changes(&after), ..Changes::default() }
            } else {
                builds.outputs.classify(&before, &after, repeats)
            };
            changes.saved.retain(|file| !stamps::has_own_output(file));
            if let Some(file) = changes.demoted.first() {
                print_notice(&format!(
                    "{} is taken for an output of the build; if it is a source, save it again",
                    file.display()
                ));
            }
            let Some(saved) = changes.saved.first() else {
                *self.seen.lock() = after;
                return built;
            };
            builds.forget(&changes.saved, &after);
            if repeats == MAX_REPEATS {
                print_notice(&format!(
                    "{} keeps changing; if it is no source, move or hide it, or name the `sources` in {FILE}",
                    saved.display()
                ));
                // This build is applied, and the change starts another one.
                *self.seen.lock() = before;
                return built;
            }
            // A file that changes in this pause is no output, however often it is saved during builds.
            std::thread::sleep(REPEAT_PAUSE);
            before = self.stamps();
            builds.outputs.record_saved(&after.changes(&before));
            repeats += 1;
        }
    }

    /// Runs the builds whose sources have changed.
    fn build(&self, builds: &mut Builds) -> Result<Built, CommandError> {
        let projects = self.paths.iter().map(|path| Project::of(path)).collect::<Result<Vec<_>, _>>()?;
        if self.watch {
            builds.manifests = self.manifest_files(&projects);
        }
        let mut built = Built::default();
        for (path, project) in self.paths.iter().zip(&projects) {
            if module::is_module(path) {
                let (module, objects) = module::read(path)?;
                built.modules.push(module);
                built.generated.extend(objects);
                continue;
            }
            if let Some(project) = project {
                built.modules.extend(project.build(builds)?);
                built.devices = project.devices.clone().or(built.devices.take());
            }
            match spin_manifest(path)
                .map(|file| spin::build(path, &file, &self.variables, builds))
                .transpose()?
            {
                None => built.to_load.extend(manifest_paths(path, project.as_ref())),
                Some(Contribution::Image(module)) => {
                    built.modules.extend(module);
                    built.to_load.push(path.clone());
                }
                Some(Contribution::Objects(module, objects)) => {
                    built.modules.push(module);
                    built.generated.extend(objects);
                }
            }
        }
        Ok(built)
    }

    /// The files with objects, also invalid ones, and those that describe the builds.
    fn manifest_files(&self, projects: &[Option<Project>]) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for (path, project) in self.paths.iter().zip(projects) {
            files.extend(spin_manifest(path).into_iter().chain([path.join(FILE), variables::file(path)]));
            files.extend(project.iter().flat_map(Project::files));
            let places = manifest_paths(path, project.as_ref());
            let (directories, named): (Vec<_>, Vec<_>) = places.into_iter().partition(|place| place.is_dir());
            let loaded = manifests::load(&directories);
            files.extend(named);
            files.extend(loaded.manifests.into_iter().map(|manifest| manifest.location.file));
            files.extend(loaded.errors.into_iter().map(|error| error.location.file));
        }
        files
    }

    /// Waits until a file differs from its state at the last reading, also if that has failed.
    pub(crate) async fn changed(&self) {
        if let Some(socket) = &self.remote {
            return remote::changed(socket).await;
        }
        let changed = async {
            loop {
                let begun = Instant::now();
                if self.has_changed() {
                    return;
                }
                let pause = begun.elapsed() * POLL_FACTOR;
                tokio::time::sleep(pause.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
            }
        };
        tokio::select! {
            () = changed => {}
            () = self.report_unwatched() => {}
        }
    }

    /// Tells why a save leads to no build. Never returns.
    async fn report_unwatched(&self) {
        let sources = Arc::new(self.clone());
        let scan = async || {
            let sources = sources.clone();
            tokio::task::spawn_blocking(move || sources.unwatched()).await.unwrap_or_default()
        };
        let first = scan().await;
        let mut reported = BTreeSet::new();
        loop {
            tokio::time::sleep(UNWATCHED_INTERVAL).await;
            let changes = first.changes(&scan().await);
            let is_news = |file: &&PathBuf| !reported.contains(*file) && !stamps::has_own_output(file);
            if let Some(file) = changes.iter().find(is_news) {
                let file = file.display();
                print_notice(&format!(
                    "{file} has changed, but is not among the sources or manifests in {FILE}"
                ));
            }
            reported.extend(changes);
        }
    }

    /// The files of projects that are not watched, because their images name other sources.
    fn unwatched(&self) -> Stamps {
        let mut all = Stamps::default();
        for project in self.paths.iter().filter_map(|path| Project::of(path).ok().flatten()) {
            if project.names_its_sources() {
                all.add_sources(&project.folder, &project.modules());
            }
        }
        if all != Stamps::default() {
            all.remove(self.stamps().files());
        }
        all
    }

    fn has_changed(&self) -> bool {
        let changes = self.seen.lock().changes(&self.stamps());
        changes.iter().any(|file| !stamps::has_own_output(file))
    }

    fn stamps(&self) -> Stamps {
        let mut stamps = Stamps::default();
        for path in self.paths.iter().filter(|path| !is_standard_input(path)) {
            stamps.add(&path.join(FILE), &[]);
            stamps.add(&variables::file(path), &[]);
            if let Some(file) = spin_manifest(path) {
                let sources =
                    SpinManifest::read(&file).map(|manifest| manifest.build_sources()).unwrap_or_default();
                sources.iter().chain([&file]).for_each(|source| stamps.add(source, &[]));
                stamps = stamps.with(&spin::all_files(&file));
                continue;
            }
            // A project whose file has an error is watched like a folder of manifests until the error is corrected.
            let project = Project::of(path).ok().flatten();
            for place in manifest_paths(path, project.as_ref()) {
                stamps.add(&place, &[]);
                for input in Template::of(&place).iter().flat_map(Template::inputs) {
                    stamps.add(&input, &[]);
                }
            }
            // The built modules do not count as sources.
            let built = project.as_ref().map(Project::modules).unwrap_or_default();
            for source in project.iter().flat_map(Project::all_sources) {
                stamps.add_sources(&source, &built);
            }
            for given in project.iter().flat_map(|project| [project.files(), project.given_files()].concat())
            {
                stamps.add(&given, &[]);
            }
        }
        stamps
    }
}

fn read_input(paths: &[PathBuf]) -> Result<Option<Arc<str>>, CommandError> {
    if !paths.iter().any(|path| is_standard_input(path)) {
        return Ok(None);
    }
    // The standard input of a cluster in the background belongs to the process that has started it.
    let text = match std::env::var_os(INPUT_VARIABLE) {
        Some(file) => {
            manifests::read_file(Path::new(&file)).with_context(|| format!("failed to read {INPUT}"))?
        }
        None => standard_input()?,
    };
    Ok(Some(text.into()))
}

/// The manifest of a path that is a Spin application and not a project.
fn spin_manifest(path: &Path) -> Option<PathBuf> {
    SpinManifest::find(path).filter(|_| !path.join(FILE).is_file())
}

/// The files and folders with the manifests of a path.
fn manifest_paths(path: &Path, project: Option<&Project>) -> Vec<PathBuf> {
    match project {
        Some(project) => project.manifests.iter().map(|place| project.folder.join(place)).collect(),
        None => vec![path.to_owned()],
    }
}

fn name(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string()
}

/// Replaces the names of built images in an object by the names with the build's tag.
fn name_images(value: &mut Value, modules: &[Module]) {
    match value {
        Value::Object(members) => {
            for (key, member) in members {
                let named = member.as_str().filter(|_| key == "image");
                match modules.iter().find(|module| Some(module.name.as_str()) == named) {
                    Some(module) => *member = Value::from(module.image.as_str()),
                    None => name_images(member, modules),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| name_images(item, modules)),
        _ => {}
    }
}

/// The same for the images of volumes.
fn name_volumes(object: &mut Value, modules: &[Module]) {
    manifests::visit_image_volumes(object, &mut |reference| {
        if let Some(module) =
            modules.iter().find(|module| module.used_as == ImageUse::Volume && *reference == module.name)
        {
            *reference = module.image.as_str().into();
        }
    });
}

/// An error with all mistakes, a line each.
#[allow(clippy::print_stderr, reason = "the command line's own voice")]
pub(crate) fn report(mistakes: &[ManifestError]) -> CommandError {
    mistakes.iter().for_each(|mistake| eprintln!("{mistake}"));
    CommandError::new(match mistakes.len() {
        1 => "there is an error in the manifests".to_owned(),
        count => format!("there are {count} errors in the manifests"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_is_built_and_its_manifests_name_what_was_built() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
        write(FILE, "manifests: [app.yaml]\nimages: [{name: app, module: a.wasm}]\n");
        write("a.wasm", "x");
        write("package.json", "{}");
        write(
            "app.yaml",
            "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec: {containers: [{name: c, image: app}, {name: d, image: app2}]}\n",
        );
        let sources = Sources::new(vec![folder.path().to_owned()], true, Vec::new()).unwrap();
        let [manifest] = sources.first.manifests.as_slice() else { panic!("{sources:?}") };
        assert_eq!(manifest.object["spec"]["containers"][0]["image"], "app:2d711642b726");
        assert_eq!(manifest.object["spec"]["containers"][1]["image"], "app2");
        assert_eq!(sources.name_of(&manifest.location.file), sources.names().next());
        assert!(!sources.has_changed());
        write("a.wasm", "longer, and built elsewhere");
        assert!(sources.has_changed());
        sources.read().unwrap();
        write("package.json", "{\"a\": 1}");
        assert!(sources.has_changed());
    }

    #[test]
    fn parts_are_built_in_their_folders_and_only_after_their_own_changes() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
        std::fs::create_dir_all(folder.path().join("web/public")).unwrap();
        write(
            FILE,
            "parts: [web]\nimages: [{name: api, build: 'printf a >>.built; echo >a.wasm', module: a.wasm}]",
        );
        write("device.env", "TITLE=Cold store");
        write(
            "web/sampan.yaml",
            "manifests: [app.yaml]\nimages: [{name: web, build: 'printf w >>../.built', files: public}]",
        );
        write(
            "web/app.yaml",
            "{apiVersion: v1, kind: Pod, metadata: {name: p, annotations: {title: '${TITLE}'}},\n\
             spec: {containers: [{name: c, image: api}], volumes: [{name: v, image: {reference: web}}]}}",
        );
        let sources = Sources::new(vec![folder.path().to_owned()], true, Vec::new()).unwrap();
        write("web/public/index.html", "new");
        assert!(sources.has_changed());
        let content = sources.read().unwrap();
        assert_eq!(std::fs::read_to_string(folder.path().join(".built")).unwrap(), "aww");
        let ([_, web], [pod]) = (content.modules.as_slice(), content.manifests.as_slice()) else {
            panic!("{content:?}")
        };
        assert_ne!(web.image, sources.first.modules[1].image);
        assert_eq!(pod.object["spec"]["volumes"][0]["image"]["reference"], web.image);
        assert_eq!(pod.object["metadata"]["annotations"]["title"], "Cold store");
    }

    #[test]
    fn a_module_runs_without_manifests_or_is_refused_by_its_cause() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("My_Tool.wasm");
        let read = |text: &str| {
            std::fs::write(&file, wat::parse_str(text).unwrap()).unwrap();
            Sources::new(vec![file.clone()], true, Vec::new())
                .map_err(|error| sampan_util::error::chain(&error))
        };
        let content = read(r#"(module (func (export "_start")))"#).unwrap().first;
        let [job] = content.manifests.as_slice() else { panic!("{content:?}") };
        assert!(job.location.what.starts_with("Job my-tool-"), "{job:?}");
        assert_eq!(
            job.object["spec"]["template"]["spec"]["containers"][0]["image"],
            content.modules[0].image
        );
        assert!(read("(module)").unwrap_err().contains("exports no function _start"));
    }

    #[test]
    fn builds_come_to_rest_whatever_they_write_and_miss_no_save() {
        // The file `.save` stands for a user who saves during a build. All commands are built into the shell.
        let save = "if test -s .save; then : >.save; echo later >source; fi";
        for leftover in ["true", "echo >>log", "echo >log-$$", "echo >>log; echo $line >source"] {
            let directory = tempfile::tempdir().unwrap();
            let path = |name: &str| directory.path().join(name);
            let project = format!(
                "manifests: []\nimages: [{{name: a, build: 'read line <source; echo $line >a.wasm; {leftover}; {save}', module: a.wasm}}]"
            );
            for (name, text) in [(FILE, project.as_str()), ("source", "first\n"), ("log", "")] {
                std::fs::write(path(name), text).unwrap();
            }
            let sources = Sources::new(vec![directory.path().to_owned()], true, Vec::new()).unwrap();
            assert!(!sources.has_changed(), "{leftover}");
            std::fs::write(path("source"), "second\n").unwrap();
            std::fs::write(path(".save"), "x").unwrap();
            assert!(sources.has_changed(), "{leftover}");
            sources.read().unwrap();
            assert!(!sources.has_changed(), "{leftover}");
            assert_eq!(std::fs::read_to_string(path("a.wasm")).unwrap(), "later\n", "{leftover}");
        }
    }

    #[test]
    fn a_file_that_another_program_keeps_writing_does_not_hold_up_the_result() {
        let directory = tempfile::tempdir().unwrap();
        let project =
            "manifests: []\nimages: [{name: a, build: 'echo >>data; echo >a.wasm', module: a.wasm}]";
        std::fs::write(directory.path().join(FILE), project).unwrap();
        let paths = vec![directory.path().to_owned()];
        let reader = std::thread::spawn(move || Sources::new(paths, true, Vec::new()).unwrap());
        let mut size = 0;
        while !reader.is_finished() {
            size += 1;
            assert!(size < 6000, "the builds do not end");
            std::fs::write(directory.path().join("data"), vec![0; size]).unwrap();
            std::thread::sleep(Duration::from_millis(20));
        }
        assert_eq!(reader.join().unwrap().first.modules.len(), 1);
    }

    #[test]
    fn only_the_images_whose_sources_have_changed_are_built_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let append = |name: &str, text: &str| {
            std::fs::write(path(name), std::fs::read_to_string(path(name)).unwrap_or_default() + text)
                .unwrap();
        };
        append(FILE, "manifests: [app.yaml, more]\nimages:\n");
        // The image `c` is made of the module of `a`, and all files are sources of `d`.
        for (name, sources) in
            [("a", "sources: [a.c]"), ("b", "sources: [b.c]"), ("c", "sources: [a.wasm]"), ("d", "")]
        {
            let build = format!("printf {name} >>.built; printf x >>{name}.wasm");
            append(FILE, &format!("- {{name: {name}, build: '{build}', module: {name}.wasm, {sources}}}\n"));
        }
        std::fs::create_dir(path("more")).unwrap();
        let map = |name: &str| format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}\n");
        append("app.yaml", &map("one"));
        append("more/two.yaml", &map("two"));
        let sources = Sources::new(vec![directory.path().to_owned()], true, Vec::new()).unwrap();
        let built = || {
            std::fs::write(path(".built"), "").unwrap();
            assert_eq!(sources.read().unwrap().modules.len(), 4);
            std::fs::read_to_string(path(".built")).unwrap()
        };
        for (changed, text, expected) in [
            ("app.yaml", "\n", ""),
            ("more/three.yaml", &map("three"), ""),
            (FILE, "\n", ""),
            ("b.c", "\n", "bd"),
            ("a.c", "\n", "acd"),
            ("more/package.json", "{}", "d"),
        ] {
            append(changed, text);
            assert_eq!(built(), expected, "{changed}");
        }
        std::fs::remove_file(path("b.wasm")).unwrap();
        assert_eq!(built(), "b");
        std::fs::write(path(FILE), std::fs::read_to_string(path(FILE)).unwrap().replace("x >>b", "y >>b"))
            .unwrap();
        assert_eq!(built(), "b");
    }

    #[test]
    fn a_change_of_the_files_gives_a_new_image_without_a_build() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let write = |name: &str, text: &str| std::fs::write(path(name), text).unwrap();
        write(
            FILE,
            "manifests: []\nimages:\n\
             - {name: a, build: 'printf a >>.built; echo >a.wasm', module: a.wasm, files: public, sources: [a.c]}\n\
             - {name: b, build: 'printf b >>.built; read text <b.js; echo $text >dist/b.js', module: sampan/js, files: ./dist, sources: [b.js]}",
        );
        // The tests may use no program but the shell, so the build cannot create a directory.
        std::fs::create_dir(path("dist")).unwrap();
        std::fs::create_dir(path("public")).unwrap();
        write(".gitignore", "/dist/");
        write("b.js", "");
        let sources = Sources::new(vec![directory.path().to_owned()], true, Vec::new()).unwrap();
        let built = || std::fs::read_to_string(path(".built")).unwrap();
        assert_eq!(built(), "ab", "what a build writes is no change");
        let mut before = sources.first.modules.clone();
        for (file, builds, expected) in [("public/page", "ab", [true, false]), ("b.js", "abb", [false, true])]
        {
            write(file, "new");
            assert!(sources.has_changed(), "{file}");
            let after = sources.read().unwrap().modules;
            assert_eq!([0, 1].map(|at| before[at].image != after[at].image), expected, "{file}");
            assert_eq!(built(), builds);
            before = after;
        }
        std::fs::remove_dir_all(path("dist")).unwrap();
        assert!(sources.read().is_err());
        assert_eq!(built(), "abbb", "missing files are built again");
    }

    #[test]
    fn a_file_beside_the_sources_of_a_project_is_known_to_be_unwatched() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        write(
            FILE,
            "manifests: []\nimages: [{name: a, build: 'echo >a.wasm', module: a.wasm, sources: [a.c]}]",
        );
        write("a.c", "");
        write("b.c", "");
        let sources = Sources::new(vec![directory.path().to_owned()], true, Vec::new()).unwrap();
        assert_eq!(Vec::from_iter(sources.unwatched().files()), [&directory.path().join("b.c")]);
    }

    #[test]
    fn a_failed_first_build_is_repeated_unless_a_path_does_not_exist() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        write(FILE, "manifests: []\nimages: [{name: a, build: 'test -e .tool', module: a.wasm}]");
        write("a.wasm", "old");
        let paths = || vec![directory.path().to_owned()];
        assert!(Sources::new(paths(), false, Vec::new()).is_err());
        assert!(Sources::retrying(vec![directory.path().join("none")], Vec::new()).is_err());
        let sources = Sources::retrying(paths(), Vec::new()).unwrap();
        assert!(sources.has_failed && sources.read().is_err());
        write(".tool", "");
        assert_eq!(sources.read().unwrap().modules.len(), 1);
    }
}
