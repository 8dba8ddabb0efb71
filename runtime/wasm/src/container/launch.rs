//! The data that a container's instances are started with: built for the first instance, then shared.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use sampan_cri::ContainerConfig;
use sampan_images::ImageConfig;

use super::command_line::{ImageDefaults, arguments, environment, working_directory};
use super::commands::MAIN;
use super::grants::Grants;
use super::state_directory::{self, StateKind};
use super::variables::{self, Environment};
use crate::account::FileThreads;
use crate::fs::{Handle, Tree, inside};
use crate::stdio::Interrupts;

/// Arguments, environment and files of a container.
pub(crate) struct Launch {
    /// The number of the program in its container.
    pub number: u32,
    /// Ctrl-C at its terminal.
    pub interrupts: Arc<Interrupts>,
    arguments: Vec<String>,
    environment: Environment,
    /// The part of it that fits into a component, from the first call for that on.
    pub(super) fitted: OnceLock<Environment>,
    working_dir: String,
    /// The container's files.
    pub tree: Arc<Tree>,
    /// The threads for its blocking calls.
    pub threads: FileThreads,
    /// What a component of a Spin application may use; `None` for other programs, which may use everything.
    pub grants: Option<Arc<Grants>>,
    /// What such a component sees of its container.
    view: Option<View>,
}

/// A container without the variables of its Spin application. The node reads those for each component.
#[derive(Clone)]
struct View {
    variables: Arc<BTreeSet<String>>,
    tree: Arc<Tree>,
}

/// The image's defaults for arguments and environment.
#[must_use]
pub(crate) fn defaults(image: &ImageConfig) -> ImageDefaults<'_> {
    ImageDefaults {
        entrypoint: &image.entrypoint,
        cmd: &image.cmd,
        env: &image.env,
        working_dir: image.working_dir.as_deref(),
    }
}

impl Launch {
    /// Combines the container's configuration with the image's.
    #[must_use]
    pub(crate) fn new(
        config: &ContainerConfig,
        image: &ImageConfig,
        hostname: &str,
        tree: Arc<Tree>,
        threads: FileThreads,
    ) -> Self {
        let image = defaults(image);
        let working_dir = working_directory(config, image);
        let mut environment = environment(config, image, hostname);
        // Preview 1 has no working directory; guests read this variable instead.
        if working_dir != "/" && !environment.iter().any(|(name, _)| name == "PWD") {
            environment.push(("PWD".to_owned(), working_dir.clone()));
        }
        environment.extend(state_directory::variables(&environment, &config.mounts));
        Self {
            number: MAIN,
            interrupts: Arc::default(),
            arguments: arguments(config, image),
            environment: environment.into(),
            working_dir,
            tree,
            threads,
            grants: None,
            view: None,
            fitted: OnceLock::new(),
        }
    }

    /// The same for another command in the same container; `variables` are added to the environment.
    #[must_use]
    pub(crate) fn of_command(&self, arguments: Vec<String>, variables: Vec<(String, String)>) -> Self {
        let mut environment = self.environment.to_vec();
        environment.retain(|(name, _)| !variables.iter().any(|(other, _)| other == name));
        environment.extend(variables);
        Self {
            number: self.number,
            interrupts: Arc::default(),
            arguments,
            environment: environment.into(),
            working_dir: self.working_dir.clone(),
            tree: self.tree.clone(),
            threads: self.threads.clone(),
            grants: None,
            view: None,
            fitted: OnceLock::new(),
        }
    }

    /// The same for a command that is this program itself, and has its permissions.
    #[must_use]
    pub(crate) fn of_request(&self, arguments: Vec<String>, variables: Vec<(String, String)>) -> Self {
        Self { grants: self.grants.clone(), view: self.view.clone(), ..self.of_command(arguments, variables) }
    }

    /// Makes it a component of a Spin application with these variables, and with other components or without.
    pub(super) fn confine(&mut self, grants: Grants, variables: Arc<BTreeSet<String>>, has_siblings: bool) {
        let tree = if has_siblings {
            Arc::new(self.tree.without(self.config_directory()))
        } else {
            self.tree.clone()
        };
        self.grants = Some(Arc::new(grants));
        self.view = Some(View { variables, tree });
    }

    /// The program and its arguments.
    pub(crate) fn arguments(&self) -> &[String] {
        &self.arguments
    }

    /// The same in one line.
    pub(crate) fn command_line(&self) -> String {
        self.arguments.join(" ")
    }

    /// The container's environment variables.
    pub(crate) fn environment(&self) -> &Environment {
        &self.environment
    }

    /// Those that its guests may see.
    pub(crate) fn visible_environment(&self) -> Environment {
        match &self.view {
            Some(view) => variables::without_application(&self.environment, &view.variables),
            None => self.environment.clone(),
        }
    }

    /// The directory with the files of its configuration.
    pub(super) fn config_directory(&self) -> &Path {
        self.variable("SAMPAN_CONFIG_DIR").unwrap_or("/etc/config").as_ref()
    }

    /// The value of an environment variable.
    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.environment.iter().rfind(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// The directory of one kind of data.
    pub(crate) fn directory_of(&self, kind: StateKind) -> &str {
        self.variable(kind.variable).unwrap_or(kind.usual)
    }

    /// The working directory.
    #[must_use]
    pub(crate) fn working_dir(&self) -> &str {
        &self.working_dir
    }

    /// How many descriptors a WASI context opens.
    pub(crate) fn descriptors(&self) -> u64 {
        self.tree.preopen_count() as u64
    }

    /// Runs blocking work on its files.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let launch = self.clone();
        let work = move || work(&launch);
        if self.tree.is_prompt() {
            self.threads.run_in_place(work).await
        } else {
            self.threads.run(work).await
        }
    }

    /// The files that its guests may see. The node uses no others for them: they could plant a link to one.
    fn visible_tree(&self) -> &Arc<Tree> {
        self.view.as_ref().map_or(&self.tree, |view| &view.tree)
    }

    /// See [`inside::directory`].
    pub(crate) fn directory(&self, path: &Path) -> io::Result<Option<Handle>> {
        inside::directory(self.visible_tree(), path)
    }

    /// See [`inside::load`].
    pub(crate) async fn load(&self, path: std::path::PathBuf, limit: usize) -> io::Result<Option<Vec<u8>>> {
        inside::load(self.visible_tree(), path, limit).await
    }

    /// See [`inside::writable_directory`].
    pub(crate) fn writable_directory(&self, path: &Path) -> io::Result<Handle> {
        inside::writable_directory(self.visible_tree(), path)
    }

    /// See [`Tree::open_preopens`].
    pub(crate) async fn open_preopens(self: &Arc<Self>) -> io::Result<Vec<(String, Handle)>> {
        // Waiting for a thread would take a good part of a request's time.
        if self.tree.volumes().all(|(_, volume)| volume.is_local()) {
            return self.visible_tree().open_preopens();
        }
        Box::pin(self.blocking(|launch| launch.visible_tree().open_preopens())).await
    }
}
