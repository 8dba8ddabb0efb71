//! One container: its configuration, account, files, log and state. It owns no wasmtime store, and does not know how its
//! program is run.

mod allowed_hosts;
pub(crate) mod calls;
pub(crate) mod command_line;
pub(crate) mod commands;
pub(crate) mod config;
pub(crate) mod exit;
pub(crate) mod failures;
pub(crate) mod grants;
pub(crate) mod host_ports;
mod launch;
pub(crate) mod problems;
pub(crate) mod profile;
pub(crate) mod requests;
pub(crate) mod state_directory;
pub(crate) mod tracer;
pub(crate) mod variables;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once, OnceLock, Weak};
use std::time::SystemTime;

use parking_lot::Mutex;
use sampan_cri::{ContainerConfig, ContainerState, ContainerStatus, RuntimeError, Succession};
use sampan_http::proxy::Proxies;
use sampan_images::ImageConfig;
use sampan_trace::Tracer;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use self::calls::Components;
use self::commands::Commands;
pub(crate) use self::exit::Termination;
use self::failures::Failures;
use self::grants::Grants;
pub(crate) use self::launch::Launch;
use self::launch::defaults;
use self::problems::Problems;
use self::profile::Profiler;
use self::requests::Requests;
use self::variables::{Adapter, Environment};
use crate::account::heap::Owner;
use crate::account::{Account, FileThreads};
use crate::fs::{self, Contents, Layout, Mounter, NameFiles, OwnFiles, Plan, Scratch, User, Volumes};
use crate::logs::{Log, Source};
use crate::net::PodNet;
use crate::net::exchanges::Exchanges;
use crate::net::traffic::Traffic;
use crate::outgoing::{Certificates, Client};
use crate::record::{self, ContainerRecord, Records};
use crate::stdio::output::{ContainerStream, Sessions};
use crate::stdio::terminal::Terminal;
use crate::stdio::{Pipe, Stdin, Stdio};

/// After the end of a container that has used so many bytes, free pages are returned to the kernel at once.
const LARGE_PEAK: u64 = 8 << 20;

/// A container of this run of the node.
pub(crate) struct Container {
    /// Its record on disk.
    record: Mutex<ContainerRecord>,
    /// Its configuration.
    pub config: ContainerConfig,
    /// Its pod's network.
    pub net: Arc<PodNet>,
    /// Its client for outgoing requests, from the first one on.
    http_client: OnceLock<Arc<Client>>,
    /// Its log.
    pub log: Log,
    /// Its standard input.
    pub stdin: Stdin,
    /// The sessions that are attached to it.
    pub sessions: Arc<Sessions>,
    /// The line editor of its terminal, if it has one.
    pub terminal: Mutex<Terminal>,
    /// Its memory, CPU time, descriptors and instances.
    pub account: Arc<Account>,
    /// Cancelled when it is asked to end.
    pub stop: CancellationToken,
    /// Cancelled when it is killed.
    pub kill: CancellationToken,
    /// Cancelled when it has ended.
    pub ended: CancellationToken,
    /// Cancelled when one of its guests listens on a TCP port.
    pub listening: CancellationToken,
    state: Mutex<ContainerState>,
    /// The commands that run in it beside its own program.
    pub commands: Commands,
    /// The threads for its blocking calls.
    pub threads: FileThreads,
    volumes: Arc<Volumes>,
    plan: Plan,
    name_files: NameFiles,
    is_toolbox: bool,
    adapter: Adapter,
    /// The names of its Spin application's variables.
    variables: Arc<BTreeSet<String>>,
    /// Whether its pod has got the warning that its variables do not fit.
    warned_of_variables: Once,
    /// Its private directory, if that may pass to another container.
    scratch: OnceLock<Arc<Scratch>>,
    /// Held while its files are created: that goes on when the request or the command that began it has ended.
    materialising: Arc<Mutex<()>>,
    /// One for each component of its image.
    launches: Box<[OnceCell<Arc<Launch>>]>,
    /// Its routes, for calls between the components of an application.
    pub router: OnceLock<Weak<dyn Components>>,
    /// Samples the stacks of its guests on demand.
    pub profiler: Profiler,
    /// Begins the spans of its requests, if spans are exported.
    pub tracer: Option<Tracer>,
    /// The requests that the container has received, if it is an HTTP handler.
    pub requests: Requests,
    /// Its calls that have failed in a row.
    failures: Failures,
    /// What is wrong with it.
    pub problems: Problems,
    /// The connections that its guests have accepted on their own sockets.
    pub exchanges: Exchanges,
    /// The bytes that it has received and sent.
    pub traffic: Traffic,
    /// Whether it has sessions at MQTT brokers.
    pub has_sessions: AtomicBool,
    /// Set before it is asked to end, if it will not run again.
    pub succession: OnceLock<Succession>,
    warned: state_directory::Warned,
}

/// What a container is created from, beside its configuration.
pub(crate) struct ContainerParts {
    /// Its record.
    pub record: ContainerRecord,
    /// Its pod's network.
    pub net: Arc<PodNet>,
    /// Its log.
    pub log: Log,
    /// How many components its image has.
    pub components: usize,
    /// The plan of its files.
    pub plan: Plan,
    /// Its pod's files in `/etc`.
    pub name_files: NameFiles,
    /// Whether its image is the toolbox.
    pub is_toolbox: bool,
    /// The kind of adapter that its components may have.
    pub adapter: Adapter,
    /// The names of its Spin application's variables.
    pub variables: BTreeSet<String>,
    /// The threads for its blocking calls.
    pub threads: FileThreads,
    /// The node's volumes.
    pub volumes: Arc<Volumes>,
    /// Its problems, of which it has none yet.
    pub problems: Problems,
    /// Its account.
    pub account: Arc<Account>,
    /// Its tracer, if spans are exported.
    pub tracer: Option<Tracer>,
}

impl Container {
    /// Creates a container without starting it.
    #[must_use]
    pub(crate) fn new(config: ContainerConfig, making: ContainerParts) -> Self {
        let stop = CancellationToken::new();
        let stdin = if config.stdin {
            Stdin::new(Pipe::default(), stop.clone(), config.tty)
        } else {
            Stdin::closed()
        };
        Self {
            account: making.account,
            record: Mutex::new(making.record),
            config,
            net: making.net,
            http_client: OnceLock::new(),
            log: making.log,
            stdin,
            sessions: Arc::default(),
            terminal: Mutex::default(),
            stop,
            kill: CancellationToken::new(),
            ended: CancellationToken::new(),
            listening: CancellationToken::new(),
            state: Mutex::new(ContainerState::Created),
            threads: making.threads,
            volumes: making.volumes,
            materialising: Arc::default(),
            plan: making.plan,
            name_files: making.name_files,
            is_toolbox: making.is_toolbox,
            adapter: making.adapter,
            variables: Arc::new(making.variables),
            warned_of_variables: Once::new(),
            scratch: OnceLock::new(),
            commands: Commands::default(),
            launches: (0..making.components).map(|_| OnceCell::new()).collect(),
            router: OnceLock::new(),
            profiler: Profiler::default(),
            tracer: making.tracer,
            requests: Requests::default(),
            failures: Failures::default(),
            problems: making.problems,
            exchanges: Exchanges::default(),
            traffic: Traffic::default(),
            has_sessions: AtomicBool::new(false),
            succession: OnceLock::new(),
            warned: state_directory::Warned::default(),
        }
    }

    /// The standard streams of one of its instances.
    #[must_use]
    pub(crate) fn streams(&self, stdin: Stdin) -> Stdio {
        let output = |source| ContainerStream::new(&self.log, &self.sessions, source, self.config.tty);
        Stdio {
            stdin: Arc::new(stdin),
            stdout: Arc::new(output(Source::Stdout)),
            stderr: Arc::new(output(Source::Stderr)),
        }
    }

    /// Its state.
    #[must_use]
    pub(crate) fn state(&self) -> ContainerState {
        self.state.lock().clone()
    }

    /// Its state, ID and names.
    #[must_use]
    pub(crate) fn status(&self) -> ContainerStatus {
        self.record.lock().status(self.state())
    }

    /// A copy of its record.
    #[must_use]
    pub(crate) fn record(&self) -> ContainerRecord {
        self.record.lock().clone()
    }

    /// Its CPU throttling and network traffic.
    #[must_use]
    pub(crate) fn counters(&self) -> sampan_cri::ContainerCounters {
        sampan_cri::ContainerCounters {
            throttling: self.account.cpu.throttling(),
            pod_network: Vec::new(),
            own_network: Some(self.traffic.counters()),
            slow_statements: None,
        }
    }

    /// Changes its state from created to running.
    ///
    /// # Errors
    /// When it is running already or has ended.
    pub(crate) fn mark_running(&self) -> Result<(), RuntimeError> {
        let mut state = self.state.lock();
        match *state {
            ContainerState::Created => {
                *state = ContainerState::Running { started_at: SystemTime::now() };
                Ok(())
            }
            ContainerState::Running { .. } => {
                Err(RuntimeError::Start { why: "the container is already running".into() })
            }
            ContainerState::Exited(_) => Err(RuntimeError::Start { why: "the container has ended".into() }),
        }
    }

    /// The data that the instances of its own program are started with; the first call creates its files.
    ///
    /// # Errors
    /// When its files cannot be created; the error names the path.
    pub(crate) async fn launch(&self, records: &Records, image: &ImageConfig) -> io::Result<Arc<Launch>> {
        self.launch_component(records, image, 0).await
    }

    /// The same for the component with this index. Each has a root directory of its own, and all have the volumes.
    ///
    /// # Errors
    /// As above, and when the component's permissions are invalid.
    pub(crate) async fn launch_component(
        &self,
        records: &Records,
        image: &ImageConfig,
        index: usize,
    ) -> io::Result<Arc<Launch>> {
        let launch =
            self.launches.get(index).ok_or_else(|| io::Error::other("the image has no such component"))?;
        if let Some(launch) = launch.get() {
            return Ok(launch.clone());
        }
        let scratch = self.take_scratch(records, image);
        let mut directory = match &scratch {
            Some(scratch) => scratch.path().to_owned(),
            None => records.new_files_of(&self.record().id),
        };
        if index > 0 {
            directory.push(format!("component-{index}"));
        }
        let own = OwnFiles { directory, scratch, small_files: self.config.small_files.clone() };
        launch.get_or_try_init(|| Box::pin(self.prepare(image, own))).await.cloned()
    }

    /// A private directory that may pass from one container to the next. For that, the files that differ between them
    /// need a place in memory.
    fn take_scratch(&self, records: &Records, image: &ImageConfig) -> Option<Arc<Scratch>> {
        if self.config.small_files.is_none() || self.launches.len() > 1 || self.ended.is_cancelled() {
            return None;
        }
        let record = self.record();
        let new = records.reusable_files_of(&record.id)?;
        let working_dir = command_line::working_directory(&self.config, defaults(image));
        // The layout outlasts this container, so it is not charged for it.
        let take = || {
            let layout =
                Layout::new(&record.pod().namespace, &self.config.image_id, &working_dir, &self.plan);
            Arc::new(self.volumes.spares.take(layout, new))
        };
        Some(self.scratch.get_or_init(|| Owner::NODE.run(take)).clone())
    }

    /// Its private directory while it runs, if that may pass to another container.
    pub(crate) fn scratch_directory(&self) -> Option<PathBuf> {
        if self.ended.is_cancelled() {
            return None;
        }
        self.scratch.get().map(|scratch| scratch.path().to_owned())
    }

    async fn prepare(&self, image: &ImageConfig, own: OwnFiles) -> io::Result<Arc<Launch>> {
        let plan = self.plan.clone();
        let contents = Contents {
            image: image.files.clone(),
            read_only_directory: image.read_only_directory.clone(),
            working_dir: command_line::working_directory(&self.config, defaults(image)),
            name_files: self.name_files.clone(),
            is_furnished: self.is_toolbox,
        };
        let mounter = Mounter {
            node: self.volumes.clone(),
            own,
            user: Arc::new(User::of(&self.config.linux)),
            threads: self.threads.clone(),
            writer: self.account.clone(),
        };
        let materialising = self.materialising.clone();
        let tree = self.threads.run(move || {
            let _alone = materialising.lock();
            fs::materialise(&plan, &contents, mounter).map(Arc::new)
        });
        let tree = Owner::NODE.poll(tree).await?;
        let mut launch = Launch::new(&self.config, image, self.net.hostname(), tree, self.threads.clone());
        let Some(permissions) = image.permissions.clone() else { return Ok(Arc::new(launch)) };
        let log = self.log.clone();
        let variables = self.variables.clone();
        let has_siblings = self.launches.len() > 1;
        let granted = self.threads.run(move || {
            let grants = Grants::resolve(permissions, |template| config::resolve(&launch, template), log)?;
            launch.confine(grants, variables, has_siblings);
            Ok(Arc::new(launch))
        });
        Owner::NODE.poll(granted).await
    }

    /// The data that the instances of its own program were started with.
    ///
    /// # Errors
    /// Before its first instance.
    pub(crate) fn launched(&self) -> io::Result<&Arc<Launch>> {
        let launch = self.launches.first().and_then(OnceCell::get);
        launch.ok_or_else(|| io::Error::other("the container has not started"))
    }

    /// The variables for a component of WASI 0.2 that is started with `launch`.
    pub(crate) fn fitted_environment(&self, launch: &Launch) -> Environment {
        let fit = || {
            let all = launch.visible_environment();
            let fitted = self.adapter.fit(&all, &self.config.service_links);
            if let Some(warning) = fitted.warning(all.len()) {
                self.warned_of_variables.call_once(|| self.account.event("TooManyVariables", &warning));
            }
            fitted.environment
        };
        launch.fitted.get_or_init(fit).clone()
    }

    /// Its client for outgoing requests; the first call creates it.
    ///
    /// # Errors
    /// Before its first instance.
    pub(crate) fn http_client(&self) -> io::Result<Arc<Client>> {
        let launch = self.launched()?;
        let client = self.http_client.get_or_init(|| {
            let variable = |name: &str| launch.variable(name).map(str::to_owned);
            let proxies = Proxies::from_variables(variable);
            let certificates = Certificates::new(
                variable,
                launch.working_dir(),
                launch.tree.clone(),
                launch.threads.clone(),
            );
            Arc::new(Client::new(
                self.net.clone(),
                self.account.clone(),
                self.ended.clone(),
                proxies,
                certificates,
            ))
        });
        Ok(client.clone())
    }

    /// The first step of its end: a success counts only once its volumes are synced. A kill ends the wait for that.
    pub(crate) async fn sync_volumes(&self, ended: Termination) -> Termination {
        if ended != Termination::Code(0) || self.config.synced_volumes.is_empty() {
            return ended;
        }
        let volumes = self.config.synced_volumes.clone();
        let synced = Owner::NODE.poll(self.threads.run(move || sampan_archive::sync_volumes(&volumes)));
        match self.kill.run_until_cancelled(synced).await {
            Some(Ok(())) => ended,
            Some(Err(error)) => Termination::SyncFailed(error.to_string()),
            None => Termination::SyncFailed(sampan_cri::SYNC_ABANDONED.to_owned()),
        }
    }

    /// The second step of its end: says why in its log, and closes that.
    pub(crate) async fn close_log(&self, ended: &Termination) {
        if self.account.peak() >= LARGE_PEAK {
            // The allocator would keep the pages for a while, and the container's next run would add to them.
            mimalloc::collect(true);
        }
        if let Some(text) = ended.log_line() {
            self.log.line(text);
            let line = crate::stdio::output::translate_newlines(format!("{text}\n").into(), self.config.tty);
            self.sessions.push(if self.config.tty { Source::Stdout } else { Source::Stderr }, &line);
        }
        self.log.close().await;
        if !matches!(ended, Termination::Code(0)) {
            // Support bundles and termination messages read the files of containers that have failed.
            self.log.flush().await;
        }
    }

    /// The last step of its end: records it in its files, its state and on disk. The caller sends the event.
    pub(crate) async fn finish(&self, ended: Termination, records: &Records) {
        let exit = ended.record(self.started_at(), SystemTime::now());
        let record = {
            let mut record = self.record.lock();
            record.exit = Some((&exit).into());
            record.clone()
        };
        let records = records.clone();
        let account = self.account.clone();
        let volumes = self.volumes.clone();
        let scratch = self.scratch.get().cloned();
        let log = self.config.runs_to_completion.then(|| self.log.clone());
        let saved = tokio::task::spawn_blocking(move || {
            if let Some(surplus) = scratch.and_then(|scratch| volumes.spares.release(&scratch)) {
                record::remove_tree(&surplus);
            }
            records.remove_files(&record.id);
            account.release_files();
            // The log comes first, so that no container is known to have ended without it.
            if let Some(log) = log {
                log.persist(|text| records.save_with_log(&record, text));
            }
            // The journal does not write the same record twice.
            records.save_container(&record)
        });
        if let Ok(Err(error)) = saved.await {
            tracing::warn!(%error, "failed to record a container's exit");
        }
        // The state changes first, so that whoever waits for `ended` finds the exit in it.
        *self.state.lock() = ContainerState::Exited(exit);
        self.ended.cancel();
        self.sessions.end();
    }

    /// Whether it takes no new work.
    pub(crate) fn is_ending(&self) -> bool {
        self.stop.is_cancelled() || self.kill.is_cancelled()
    }

    /// When it was started, if it is running.
    pub(crate) fn started_at(&self) -> Option<SystemTime> {
        match *self.state.lock() {
            ContainerState::Running { started_at } => Some(started_at),
            _ => None,
        }
    }

    /// Waits until the container has to end, and returns the reason. A guest that can notice the stop request
    /// gets its grace period; any other guest is ended as soon as it has no exchange with a client under way.
    pub(crate) async fn must_end(&self, notices: impl Fn() -> bool) -> Termination {
        let stopped = async {
            self.stop.cancelled().await;
            if notices() {
                std::future::pending::<()>().await;
            }
            self.exchanges.finished().await;
        };
        tokio::select! {
            biased;
            () = self.kill.cancelled() => Termination::Killed,
            reason = self.account.killed() => Termination::OutOfMemory(reason),
            () = stopped => Termination::Stopped,
        }
    }
}
