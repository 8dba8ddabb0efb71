//! A server or an agent inside another program. It runs on threads of its own, and leaves signals, the init system,
//! standard output and the `tracing` subscriber to that program.

mod blocking;
mod error;
mod handle;
mod problem;
mod services;
mod update;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response};
use sampan_join::{NewToken, TokenRole};
use sampan_kubelet::devices::Grant;
use sampan_wasm::{CustomInterfaces, Interface};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

pub use self::error::{Error, ErrorKind};
pub use self::handle::Handle;
pub use self::problem::Problem;
use self::services::Handler;
pub use self::update::{Update, UpdatePhase, UpdateRule};
use crate::operations::snapshot;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::features::{CONTROL_PLANE, DEVELOPMENT};
use sampan_config::args::{self, Command, OnExistingData, OnOtherKeys, RestoreDataArgs};
use sampan_config::settings::{AgentSettings, FactoryBundle, NodeSettings, Settings};
use sampan_dev::admin_client;
use sampan_dev::local_registry::LocalRegistry;
use sampan_dev::server::DevServer;
use sampan_dev::sources::Sources;
use sampan_node::linux;
use sampan_process::supervisor::{ProxySlot, Supervisor};
use sampan_roles::stopped::check_unused;
use sampan_roles::{agent, factory_reset, server};

/// The kubeconfig's name in the data directory.
const KUBECONFIG: &str = "kubeconfig.yaml";

/// How long a stop waits for the hosts of the program's interfaces, after their pods have ended.
const HOSTS_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether this program has called [`run_child_process`].
static RUNS_CHILD_PROCESSES: AtomicBool = AtomicBool::new(false);

/// Call this first in `main`, and return the exit code if there is one: a node starts its own program again as the
/// compiler of WebAssembly, and containerd starts it as the CNI plugin.
///
/// A program that does not call it, such as a test, compiles modules in its own process, without a limit on the
/// compiler's memory, and runs no Linux containers.
#[must_use]
pub fn run_child_process() -> Option<ExitCode> {
    RUNS_CHILD_PROCESSES.store(true, Ordering::Relaxed);
    let mut arguments = std::env::args_os();
    let program = arguments.next()?;
    if sampan_network::cni::is_plugin(&program) {
        return Some(linux::plugin(&program));
    }
    let is_compiler = sampan_wasm::artifact::Compiler::is_this_process() && arguments.next()? == "compile";
    is_compiler.then(|| sampan_wasm::compile_child_main(arguments.collect::<Vec<_>>()))
}

/// The role and the options of a [`Cluster`]. Without a role it is `sampan dev`: a cluster of one machine that
/// listens on loopback only and needs no root.
#[derive(Clone)]
#[must_use]
pub struct Builder {
    command: &'static str,
    data_dir: PathBuf,
    options: Vec<OsString>,
    interfaces: CustomInterfaces,
    /// The units of their resources.
    units: Vec<Grant>,
    /// The handlers of Services, by `NAMESPACE/NAME`.
    services: Vec<(String, Handler)>,
    /// What was wrong with an earlier call; the start reports it.
    mistake: Option<String>,
}

/// The confirmation of a factory reset.
#[derive(Clone, Copy, Debug)]
pub struct DeleteAllData;

impl Builder {
    /// Runs as `sampan server`, which other machines can join.
    pub fn server(self) -> Self {
        Self { command: "server", ..self }
    }

    /// Runs as `sampan agent`: a node of the cluster that has a server at `url` (`https://HOST:PORT`).
    pub fn agent(self, url: &str, token: &str) -> Self {
        Self { command: "agent", ..self }.option("server", url).option("token", token)
    }

    /// Sets an option of the command line, named without its dashes: `option("node-name", "gateway")`.
    pub fn option(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.options.push([OsStr::new(&format!("--{name}")), value.as_ref()].join(OsStr::new("=")));
        self
    }

    /// Sets an option that has no value: `flag("disable-agent")`.
    pub fn flag(mut self, name: &str) -> Self {
        self.options.push(format!("--{name}").into());
        self
    }

    /// Provides a WIT interface to guests. The node gets `count` units of the extended resource `resource`, such as
    /// `acme.example/relay`, and only a container that has one in its limits can import the interface. Several interfaces may
    /// have the same resource; their counts add up.
    pub fn interface<I: Interface>(mut self, resource: &str, count: u16, implementation: I) -> Self {
        if !self.interfaces.add(resource, count, implementation) {
            self.mistake.get_or_insert(format!("the node has an interface {} already", I::NAME));
        }
        // The units are counted as devices are. Their file is one that always exists, and gives access to nothing.
        match format!("{resource}=/dev/null").parse::<Grant>() {
            Ok(unit) => self.units.extend(std::iter::repeat_n(unit, count.into())),
            Err(error) => drop(self.mistake.get_or_insert(format!("{resource}: {error}"))),
        }
        self
    }

    /// Serves the Service `NAMESPACE/NAME` for this node's clients, with an HTTP handler that runs on the caller's tokio runtime.
    /// The Service itself comes from a manifest; it needs no selector. A body of more than 1 MiB gets status 413.
    pub fn service<F, R>(mut self, service: &str, handler: F) -> Self
    where
        F: Fn(Request<Bytes>) -> R + Send + Sync + 'static,
        R: Future<Output = Response<Bytes>> + Send + 'static,
    {
        self.services.push((service.to_owned(), services::boxed(handler)));
        self
    }

    /// Restores a snapshot to this server, which must be stopped. The database, the claims and the keys that it replaces are
    /// moved aside. Returns what `sampan snapshot restore` prints, with its warnings.
    ///
    /// # Errors
    /// [`Error::Options`], or [`Error::Operation`] if, for example, the file is damaged or the passphrase is wrong. Also if it was
    /// restored, but lacks a sound copy of some data.
    pub async fn restore_snapshot(&self, file: &Path, passphrase: Option<&str>) -> Result<String, Error> {
        let node = self.role().map_err(Error::options)?.node().clone();
        let one = handle::snapshot_file(file, passphrase)?;
        blocking::run(move || {
            CONTROL_PLANE.require("a snapshot")?;
            for directory in [&node.data_dir, &node.storage_dir] {
                sampan_process::mounts::require_mounted(directory)?;
            }
            // A reset that was cut short would delete the restored data at the next start.
            factory_reset::finish(&node.data_dir, &node.storage_dir)?;
            let options = RestoreDataArgs {
                on_existing_data: Some(OnExistingData::Replace),
                default_local_storage_path: Some(node.storage_dir),
                claim: None,
                into: None,
                node: None,
                output: None,
            };
            let mut one = one.open()?;
            let restored = snapshot::runtime()?.block_on(async {
                one.unlock(Some(&node.data_dir)).await;
                let on_other_keys = one.has_keys().await.then_some(OnOtherKeys::Replace);
                snapshot::restore(&one, on_other_keys, &options, Some(node.data_dir), &|_| {}).await
            })?;
            restored.shortfall.map_or(Ok(restored.description), |shortfall| Err(CommandError::new(shortfall)))
        })
        .await
    }

    /// Deletes the data and the keys of this server or agent, which must be stopped. The next start is a first one.
    ///
    /// # Errors
    /// [`Error::Options`], or [`Error::Operation`]. If the deleting has begun, the next start finishes it.
    pub async fn factory_reset(&self, _: DeleteAllData) -> Result<(), Error> {
        let reset = Reset::of(&mut self.role().map_err(Error::options)?);
        blocking::run(move || {
            check_unused(&reset.data_dir)?;
            reset.begin()?;
            reset.finish()
        })
        .await
    }

    /// Starts the server or agent, and waits until it is ready. An agent that has not joined yet waits for its
    /// server without a limit; dropping the future stops it, as dropping a [`Cluster`] does.
    ///
    /// # Errors
    /// [`Error::Options`], or [`Error::Ended`] if, for example, a port or the data directory is in use.
    pub async fn start(self) -> Result<Cluster, Error> {
        let (ready, stop) = (CancellationToken::new(), CancellationToken::new());
        let proxy = ProxySlot::default();
        let supervisor =
            Supervisor::Program { ready: ready.clone(), stop: stop.clone(), proxy: proxy.clone() };
        let mut role = self.role().map_err(Error::options)?;
        // The handlers serve until the pods have ended.
        let (ended, stop) = (CancellationToken::new(), stop.drop_guard());
        let running = ended.clone().drop_guard();
        for (service, handler) in self.services {
            let listening = services::listen(&service, handler, ended.clone()).await;
            role.node().local_services.push(listening.map_err(Error::options)?);
        }
        let kubeconfig = match &role {
            Role::Dev(settings, _) | Role::Server(settings) => settings.kubeconfig.clone(),
            Role::Agent(_) => self.data_dir.join(KUBECONFIG),
        };
        let handle = Handle::new(role.node().clone(), kubeconfig, proxy, ended);
        let reset = Reset::of(&mut role);
        let interfaces = role.node().interfaces.clone();
        let (report, outcome) = oneshot::channel();
        let thread = std::thread::Builder::new().name("sampan".to_owned()).stack_size(blocking::STACK_BYTES);
        let thread = thread
            .spawn(move || {
                let outcome = role.run(supervisor).map_err(Error::ended);
                drop(running);
                // A device that may be unsafe matters more than why the cluster has ended.
                drop(report.send(await_hosts(interfaces).and(outcome)));
            })
            .map_err(Error::ended)?;
        let mut cluster =
            Cluster { handle, reset, outcome, thread: Thread { stop: stop.disarm(), handle: Some(thread) } };
        tokio::select! {
            () = ready.cancelled() => Ok(cluster),
            error = cluster.failed() => Err(error),
        }
    }

    fn role(&self) -> Result<Role, CommandError> {
        sampan_resources::limits::keep_limit_of_open_files();
        let Self { command, data_dir, options, interfaces, units, mistake, .. } = self.clone();
        if let Some(mistake) = mistake {
            return Err(CommandError::new(mistake));
        }
        let mut words: Vec<OsString> =
            vec!["sampan".into(), command.into(), "--data-dir".into(), (&data_dir).into()];
        if command == "server" {
            words.extend(["--write-kubeconfig".into(), data_dir.join(KUBECONFIG).into()]);
        }
        words.extend(options);
        // Clap would print the help, and end the process.
        let parser = args::command().disable_help_flag(true).disable_version_flag(true);
        let parser = parser.mut_subcommands(|command| command.disable_help_flag(true));
        let mut role = match args::parse_with(parser, words)?.command {
            Command::Dev(args) => {
                DEVELOPMENT.require("a development cluster")?;
                Role::Dev(Box::new(Settings::dev(args.cluster)?), LocalRegistry::embedded(&args.registry))
            }
            Command::Server(args) => {
                CONTROL_PLANE.require("a server")?;
                Role::Server(Box::new(Settings::server(args)?))
            }
            Command::Agent(args) => Role::Agent(Box::new(AgentSettings::new(args)?)),
            _ => return Err(CommandError::new(format!("'sampan {command}' runs no cluster"))),
        };
        let node = role.node();
        node.interfaces = interfaces;
        node.pods.devices.extend(units);
        if !RUNS_CHILD_PROCESSES.load(Ordering::Relaxed) {
            node.compiler = sampan_wasm::artifact::Compiler::InProcess;
            if node.container_runtime.get_or_insert_with(|| "none".to_owned()) != "none" {
                return Err(CommandError::new(
                    "Linux containers need a call of sampan::run_child_process() in main",
                ));
            }
        }
        Ok(role)
    }
}

/// The validated settings of a [`Builder`].
enum Role {
    Dev(Box<Settings>, LocalRegistry),
    Server(Box<Settings>),
    Agent(Box<AgentSettings>),
}

impl Role {
    fn node(&mut self) -> &mut NodeSettings {
        match self {
            Self::Dev(settings, _) | Self::Server(settings) => &mut settings.node,
            Self::Agent(settings) => &mut settings.node,
        }
    }

    fn run(self, supervisor: Supervisor) -> Result<(), CommandError> {
        let code = match self {
            Self::Dev(settings, registry) => DevServer {
                registry,
                sources: Sources::default(),
                session: None,
                foreground: None,
                shared_ports: None,
            }
            .serve(&settings, supervisor)?,
            Self::Server(settings) => server::run(&settings, supervisor, None)?,
            Self::Agent(settings) => agent::run(&settings, supervisor)?,
        };
        if code == ExitCode::SUCCESS {
            Ok(())
        } else {
            Err(CommandError::new("a component failed; the log names it"))
        }
    }
}

/// A running server or agent. Dropping it stops it too, but blocks the thread meanwhile, and reports no error.
#[derive(Debug)]
pub struct Cluster {
    handle: Handle,
    reset: Reset,
    outcome: oneshot::Receiver<Result<(), Error>>,
    thread: Thread,
}

/// The thread of a [`Cluster`].
#[derive(Debug)]
struct Thread {
    stop: CancellationToken,
    handle: Option<JoinHandle<()>>,
}

/// The program may be about to end, and the hosts of its interfaces must first make their devices safe.
impl Drop for Thread {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(handle) = self.handle.take() {
            drop(handle.join());
        }
    }
}

impl Cluster {
    /// A builder of a server or agent that keeps all its state in `data_dir`, which is created if it is missing.
    pub fn builder(data_dir: impl Into<PathBuf>) -> Builder {
        Builder {
            command: "dev",
            data_dir: data_dir.into(),
            options: Vec::new(),
            interfaces: CustomInterfaces::default(),
            units: Vec::new(),
            services: Vec::new(),
            mistake: None,
        }
    }

    /// The path of a kubeconfig. A server's has all rights; an agent's can read that node's own pods.
    #[must_use]
    pub fn kubeconfig(&self) -> &Path {
        self.handle.kubeconfig()
    }

    /// A client with the rights of [`Self::kubeconfig`]. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Request`] if the kubeconfig was removed or changed.
    pub async fn client(&self) -> Result<kube::Client, Error> {
        self.handle.client()
    }

    /// The calls for what the commands do. Any task can keep it.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Creates a token with which agents can join this server's cluster for the time `lifetime`.
    ///
    /// # Errors
    /// [`Error::Request`] if this is not a [server](Builder::server), or the servers have no quorum.
    pub async fn agent_token(&self, lifetime: Duration) -> Result<String, Error> {
        let wanted = NewToken {
            role: TokenRole::Agent,
            ttl_seconds: Some(sampan_api::duration::ceil_seconds(lifetime)),
            description: Default::default(),
        };
        let token = async {
            let (client, _) = admin_client::client(Some(self.handle.node().data_dir.clone()))?;
            Ok(client.create_token(&wanted).await?.token)
        };
        token.await.map_err(Error::Request)
    }

    /// Waits until the server or agent ends by itself, and returns why. Safe to cancel.
    pub async fn failed(&mut self) -> Error {
        outcome(&mut self.outcome)
            .await
            .err()
            .unwrap_or_else(|| Error::Ended("the server or agent is not running".into()))
    }

    /// Stops the pods within their grace period, then all components, and releases ports and data directory.
    ///
    /// # Errors
    /// [`Error::InterfaceHeld`] if a host has not been dropped ten seconds later. [`Error::Ended`] if it had ended by itself, or
    /// its database could not be closed.
    pub async fn stop(mut self) -> Result<(), Error> {
        self.thread.stop.cancel();
        // A caller that gives up waiting, as with a timeout, must not be blocked by the drop.
        self.thread.handle.take();
        outcome(&mut self.outcome).await
    }

    /// Stops, and deletes the data and the keys. The next start is a first one.
    ///
    /// # Errors
    /// [`Error::Operation`]; it has stopped then too. If the reset was recorded, the next start finishes it, as it does after a
    /// power cut. After [`Error::InterfaceHeld`], the reset is complete.
    pub async fn factory_reset(self, _: DeleteAllData) -> Result<(), Error> {
        let (beginning, finishing) = (self.reset.clone(), self.reset.clone());
        let begun = blocking::run(move || beginning.begin()).await;
        let stopped = self.stop().await;
        begun?;
        blocking::run(move || finishing.finish()).await?;
        match stopped {
            Err(Error::InterfaceHeld(_)) => stopped,
            // It no longer matters whether the database was closed.
            _ => Ok(()),
        }
    }
}

/// What a factory reset deletes, and with what the machine comes back.
#[derive(Clone, Debug)]
struct Reset {
    data_dir: PathBuf,
    storage_dir: PathBuf,
    bundle: Option<FactoryBundle>,
    device_settings: Option<PathBuf>,
}

impl Reset {
    fn of(role: &mut Role) -> Self {
        let (bundle, device_settings) = match role {
            Role::Dev(settings, _) | Role::Server(settings) => {
                (settings.factory.clone(), settings.device_settings.clone())
            }
            Role::Agent(_) => (None, None),
        };
        let node = role.node();
        Self {
            data_dir: node.data_dir.clone(),
            storage_dir: node.storage_dir.clone(),
            bundle,
            device_settings,
        }
    }

    fn begin(&self) -> Result<(), CommandError> {
        // Without its bundle or its settings, the machine would not start again.
        self.bundle.iter().try_for_each(server::factory_bundle::verify)?;
        if let Some(file) = &self.device_settings {
            sampan_bundle::read_variables(file).with_context(|| "nothing was deleted".to_owned())?;
        }
        factory_reset::begin(&self.data_dir, &self.storage_dir)
    }

    fn finish(&self) -> Result<(), CommandError> {
        factory_reset::finish(&self.data_dir, &self.storage_dir)
    }
}

/// Waits for the end of the cluster's thread. An error is returned once.
async fn outcome(receiver: &mut oneshot::Receiver<Result<(), Error>>) -> Result<(), Error> {
    if receiver.is_terminated() {
        return Ok(());
    }
    receiver
        .await
        .with_context(|| "the server's or agent's thread panicked".to_owned())
        .map_err(Error::ended)?
}

/// Waits until the hosts of all ended pods have been dropped. It blocks, because the cluster's runtime is gone by then.
fn await_hosts(interfaces: CustomInterfaces) -> Result<(), Error> {
    interfaces.end();
    let deadline = Instant::now() + HOSTS_TIMEOUT;
    while let Some(held) = interfaces.overdue().pop() {
        if Instant::now() > deadline {
            return Err(Error::InterfaceHeld(held.into()));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    // The program may expect its interfaces to be gone as soon as it has the outcome.
    drop(interfaces);
    Ok(())
}
