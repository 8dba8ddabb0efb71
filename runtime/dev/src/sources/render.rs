//! Manifests that are no files: standard input, and what the user's own `kubectl` and `helm` make of a kustomization or a chart.

use std::path::Path;
use std::process::{Command, Stdio};

use sampan_base::error::{CommandError, WithContext};
use sampan_base::shell;
use sampan_manifests::{Loaded, Manifest};
use sampan_process::live::text;

const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
const CHART: &str = "Chart.yaml";

/// Whether a path stands for standard input.
#[must_use]
pub fn is_standard_input(path: &Path) -> bool {
    path == Path::new("-") || path == Path::new("/dev/stdin")
}

/// Reads the manifests on standard input.
///
/// # Errors
/// When it cannot be read, or is too large.
pub fn standard_input() -> Result<String, CommandError> {
    let text = sampan_manifests::read_stream(std::io::stdin());
    let text = text.with_context(|| "failed to read standard input".to_owned())?;
    // Helm prints these lines before a chart from a registry.
    let is_progress = |line: &&str| line.starts_with("Pulled: ") || line.starts_with("Digest: ");
    Ok(text.split_inclusive('\n').skip_while(is_progress).collect())
}

/// A directory whose manifests a program prints.
pub(super) struct Template<'a> {
    pub(super) directory: &'a Path,
    pub(super) is_chart: bool,
}

impl<'a> Template<'a> {
    /// `None` unless the path is a chart or a kustomization, or the file that makes its directory one.
    pub(super) fn of(path: &'a Path) -> Option<Self> {
        let is_named = path
            .file_name()
            .is_some_and(|name| name == CHART || KUSTOMIZATIONS.iter().any(|known| name == *known));
        let directory = if is_named { sampan_util::file::parent(path) } else { path };
        let is_chart = directory.join(CHART).is_file();
        let is_kustomization = KUSTOMIZATIONS.iter().any(|name| directory.join(name).is_file());
        (is_chart || is_kustomization).then_some(Self { directory, is_chart })
    }

    fn command(&self) -> Result<Command, CommandError> {
        let (what, candidates): (_, &[&[&str]]) = if self.is_chart {
            ("chart", &[&["helm", "template", "--include-crds", "--skip-tests", "--namespace=default"]])
        } else {
            ("kustomization", &[&["kubectl", "kustomize"], &["kustomize", "build"]])
        };
        let mut programs = candidates.iter().filter_map(|words| words.split_first());
        let Some((program, arguments)) = programs.find(|(program, _)| shell::has_program(program)) else {
            let wanted = if self.is_chart { "helm" } else { "kubectl or kustomize" };
            return Err(CommandError::new(format!(
                "{} is a {what}, which needs {wanted} on the PATH; or render it elsewhere, and pipe the manifests into 'sampan dev -'",
                self.directory.display()
            )));
        };
        let mut command = Command::new(program);
        command.args(arguments);
        if self.is_chart {
            command.arg(self.release_name());
        }
        // A relative path could be taken for an option, a repository or a URL.
        command.arg(std::path::absolute(self.directory).unwrap_or_else(|_| self.directory.to_owned()));
        Ok(command)
    }

    /// The name of the chart's directory, as far as Helm takes it.
    fn release_name(&self) -> String {
        let directory = self.directory.canonicalize().unwrap_or_default();
        super::workload::object_name(&directory.file_name().unwrap_or_default().to_string_lossy())
    }

    /// Runs the program, whose errors go to the terminal. `path` is what the user has named.
    pub(super) fn render(&self, path: &Path) -> Result<Loaded, CommandError> {
        let mut command = match self.command() {
            Ok(command) => command,
            Err(error) => {
                // A kustomization without a header is no object, so the files beside it may be all that is needed.
                let plain = sampan_manifests::load(&[path.to_owned()]);
                let is_plain = plain.errors.is_empty()
                    && plain.manifests.iter().all(|manifest| manifest.kind() != "Kustomization");
                if self.is_chart || !is_plain {
                    return Err(error);
                }
                sampan_base::output::warn(&format!("{error}; its files are used as they are"));
                return Ok(plain);
            }
        };
        let program = command.get_program().to_string_lossy().into_owned();
        let failed = || format!("{program} failed to render {}", self.directory.display());
        let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output().with_context(failed)?;
        if !output.status.success() {
            return Err(CommandError::new(failed()));
        }
        parse(path, &sampan_util::text::decode(&output.stdout).with_context(failed)?)
    }

    /// The directory, and the bases and files that its kustomization names, wherever they are.
    pub(super) fn inputs(&self) -> Vec<std::path::PathBuf> {
        let mut found = Vec::from_iter(self.directory.canonicalize());
        let mut next = 0;
        while let Some(directory) = found.get(next).cloned() {
            next += 1;
            let texts =
                KUSTOMIZATIONS.iter().filter_map(|name| sampan_util::text::read(&directory.join(name)).ok());
            for text in texts {
                // Any word may be a path: more than a dozen fields have some.
                let words = text.split(|letter: char| letter.is_whitespace() || "[],{}='\"".contains(letter));
                let paths = words
                    .filter(|word| !word.starts_with('/'))
                    .filter_map(|word| directory.join(word).canonicalize().ok());
                for path in paths {
                    if !directory.starts_with(&path) && !found.contains(&path) {
                        found.push(path);
                    }
                }
            }
        }
        found
    }
}

/// Parses manifests that count as those of a path.
pub(super) fn parse(path: &Path, text: &str) -> Result<Loaded, CommandError> {
    let loaded = sampan_manifests::parse(path, text);
    // A renderer that has failed earlier in a pipe prints nothing. That must not prune all objects.
    if loaded.manifests.is_empty() && loaded.errors.is_empty() {
        let name = if is_standard_input(path) { "standard input".into() } else { path.to_string_lossy() };
        return Err(CommandError::new(format!("{name} has no object")));
    }
    Ok(loaded)
}

/// Whether an object of a chart is no hook, or one of an installation or an upgrade. One for a deletion may wipe data.
pub(super) fn is_installed(manifest: &Manifest) -> bool {
    let events = text(&manifest.object, "/metadata/annotations/helm.sh~1hook");
    events.is_empty() || events.contains("install") || events.contains("upgrade")
}
