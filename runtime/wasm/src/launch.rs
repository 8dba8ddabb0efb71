//! The data that a container's instances are started with: built for the first instance, then shared.

use std::sync::Arc;

use sampan_cri::ContainerConfig;
use wasmtime_wasi::WasiCtxBuilder;
use wasmtime_wasi::cli::StdoutStream;
use wasmtime_wasi::sockets::SocketAddrUse;

use crate::account::InstanceAccount;
use crate::application::Grants;
use crate::command_line::{ImageDefaults, arguments, environment, working_directory};
use crate::container::Container;
use crate::exec::commands::MAIN;
use crate::fs::{FileThreads, Handle, MaterialisedFiles, Volume};
use crate::stdin::Stdin;
use sampan_images::ImageConfig;

/// The standard streams of an instance.
pub(crate) struct Stdio {
    /// Standard input.
    pub stdin: Stdin,
    /// Standard output.
    pub stdout: Box<dyn StdoutStream + Sync>,
    /// Standard error.
    pub stderr: Box<dyn StdoutStream + Sync>,
}

/// Arguments, environment and files of a container.
pub(crate) struct Launch {
    /// The number of the program in its container.
    pub number: u32,
    arguments: Vec<String>,
    environment: Arc<[(String, String)]>,
    working_dir: String,
    /// The container's files on disk.
    pub files: MaterialisedFiles,
    /// One for each of its preopened directories.
    pub volumes: Arc<[Arc<Volume>]>,
    /// The threads for its blocking calls.
    pub threads: FileThreads,
    /// What a component of a Spin application may use; `None` for other programs, which may use everything.
    pub grants: Option<Arc<Grants>>,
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
        (files, volumes): (MaterialisedFiles, Arc<[Arc<Volume>]>),
        threads: FileThreads,
    ) -> Self {
        let image = defaults(image);
        let working_dir = working_directory(config, image);
        let mut environment = environment(config, image, hostname);
        // Preview 1 has no working directory; guests read this variable instead.
        if working_dir != "/" && !environment.iter().any(|(name, _)| name == "PWD") {
            environment.push(("PWD".to_owned(), working_dir.clone()));
        }
        Self {
            number: MAIN,
            arguments: arguments(config, image),
            environment: environment.into(),
            working_dir,
            files,
            volumes,
            threads,
            grants: None,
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
            arguments,
            environment: environment.into(),
            working_dir: self.working_dir.clone(),
            files: self.files.clone(),
            volumes: self.volumes.clone(),
            threads: self.threads.clone(),
            grants: None,
        }
    }

    /// The program and its arguments.
    pub(crate) fn command_line(&self) -> String {
        self.arguments.join(" ")
    }

    /// The environment variables.
    pub(crate) fn environment(&self) -> &Arc<[(String, String)]> {
        &self.environment
    }

    /// The value of an environment variable.
    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.environment.iter().rfind(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// The working directory.
    #[must_use]
    pub(crate) fn working_dir(&self) -> &str {
        &self.working_dir
    }

    /// How many descriptors a WASI context opens.
    pub(crate) fn descriptors(&self) -> u64 {
        self.files.preopens.len() as u64
    }

    /// Runs blocking work on its files.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> std::io::Result<T> + Send + 'static,
    ) -> std::io::Result<T> {
        let launch = self.clone();
        self.threads.run(move || work(&launch)).await
    }

    /// A fresh WASI context, without environment and directories: a component gets those when it asks for them.
    pub(crate) fn wasi(
        &self,
        container: &Container,
        account: &InstanceAccount,
        streams: Stdio,
    ) -> WasiCtxBuilder {
        let mut builder = WasiCtxBuilder::new();
        builder
            .args(&self.arguments)
            .max_random_size(
                wasmtime_wasi::random::DEFAULT_MAX_SIZE.min(container.account.node().largest_copy() as u64),
            )
            .initial_cwd(&self.working_dir)
            .stdin(streams.stdin)
            .stdout(streams.stdout)
            .stderr(streams.stderr);
        let (grants, listening) = (self.grants.clone(), container.listening.clone());
        let is_granted = move |address, use_| {
            if matches!(use_, SocketAddrUse::TcpListen) {
                listening.cancel();
            }
            grants.as_ref().is_none_or(|grants| grants.allows_socket(address, use_))
        };
        container.net.configure(&mut builder, account.connection_gate(), is_granted);
        builder
    }

    /// Opens its preopened directories, in their order.
    ///
    /// # Errors
    /// When one cannot be opened.
    pub(crate) async fn open_directories(self: &Arc<Self>) -> std::io::Result<Vec<Arc<Handle>>> {
        let open = |launch: &Self| {
            let mounts = launch.files.preopens.iter().zip(launch.volumes.iter());
            mounts
                .map(|(preopen, volume)| Ok(Arc::new(Handle::of_mount(volume, preopen.open()?.into()))))
                .collect()
        };
        // Waiting for a thread would take a good part of a request's time.
        if self.volumes.iter().all(|volume| volume.is_local()) {
            return open(self);
        }
        Box::pin(self.blocking(open)).await
    }
}
