//! Creates and starts containers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures::future::BoxFuture;
use sampan_cri::{
    ContainerConfig, ContainerEvent, ContainerId, Mount, PodRef, RuntimeError, SandboxConfig, SandboxId,
};
use sampan_engine::engine::Tier;
use sampan_resources::Lease;
use sampan_util::error::chain;
use tokio_util::task::AbortOnDropHandle;

use super::error::{MountError, StartError};
use super::later_addresses::{LaterAddresses, Server};
use super::linked::LinkedContainer;
use super::{ContainerEntry, Inner, application, io_error, not_found, random_id, triggers};
use crate::account::{Account, FileThreads, MemoryFiles, WarningSink, Workload};
use crate::command;
use crate::container::problems::Problems;
use crate::container::{Container, ContainerParts, Launch, Termination, host_ports, tracer};
use crate::fs::{Kind, NameFiles, Plan, plan};
use crate::guest::program::{LoadError, Program};
use crate::guest::{HostState, Instantiator, SqliteLoader};
use crate::handler::{Handler, listen};
use crate::interfaces::custom::NotGranted;
use crate::logs::Log;
use crate::net::PodNet;
use crate::record::ContainerRecord;

/// How long a command that declares a port may take to listen before its pod gets an event.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the sources of a container's mounts may take to tell their types.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Leases a slot for a running command: each needs address space and memory maps.
pub(super) fn take_command(container: &Container) -> Result<Lease, RuntimeError> {
    container.account.take_command().map_err(|_| RuntimeError::Exhausted {
        why: "the node runs as many commands as its address space and memory maps allow".to_owned(),
    })
}

/// Counts the descriptors that the node holds for a running container: its log, and its listening sockets.
fn own_descriptors(container: &Container, listeners: usize) -> Lease {
    let mut lease = container.account.descriptors().empty_lease();
    lease.set(1 + listeners as u64);
    lease
}

/// Records an event if a command that declares a port cannot listen, or does not for a while.
async fn expect_listener(container: Arc<Container>, port: u16, can_listen: bool) {
    let cause = if can_listen {
        tokio::select! {
            () = container.listening.cancelled() => return,
            () = container.ended.cancelled() => return,
            () = tokio::time::sleep(LISTEN_TIMEOUT) => {}
        }
        format!(
            "has not listened on any port for {} seconds; check its arguments and its log",
            LISTEN_TIMEOUT.as_secs()
        )
    } else {
        "imports no sockets, so it cannot listen (Go's net/http only pretends to on wasip1); build it for wasip2, or as \
         a wasi:http handler, as 'sampan new' does"
            .to_owned()
    };
    container
        .account
        .event("NotListening", &format!("the container declares port {port}, but its program {cause}"));
}

impl Inner {
    pub(super) async fn create(
        self: &Arc<Self>,
        sandbox: &SandboxId,
        config: ContainerConfig,
    ) -> Result<ContainerId, RuntimeError> {
        let (mut sandbox, net, files, pod_account) = {
            let mut tables = self.tables.lock();
            let found = tables.sandboxes.get_mut(sandbox).ok_or_else(|| not_found("sandbox", &sandbox.0))?;
            if !found.ready {
                return Err(RuntimeError::Invalid { why: "the sandbox has been stopped".into() });
            }
            let files = config.memory_volumes.clone().map(|volumes| {
                let mounted = self.volumes.clone();
                let unlinked = Box::new(move |directory: &Path| mounted.unlinked(directory));
                found
                    .files
                    .get_or_insert_with(|| {
                        Arc::new(MemoryFiles::new(self.account.clone(), volumes, unlinked))
                    })
                    .clone()
            });
            (found.record.clone(), found.net.clone(), files, found.account.clone())
        };
        let net = match &config.linux.network_namespace {
            Some(path) => {
                PodNet::in_namespace(&sandbox.config, self.config.network.clone(), path).map(Arc::new)
            }
            None => Ok(net),
        };
        let net = net.map_err(io_error("opening the pod's network namespace"))?;
        host_ports::check(&config).map_err(|error| RuntimeError::Invalid { why: chain(&error) })?;
        let program = self.program(&config).await?;
        let granted = self.check_grants(&program, &config);
        granted.map_err(|error| RuntimeError::Invalid { why: format!("image {}: {error}", config.image) })?;
        let custom = self.config.interfaces.grant(&sandbox.config.pod, &config);
        let custom = custom.map_err(|error| RuntimeError::Invalid { why: error.to_string() })?;
        let (plan, name_files, threads) = self.inspect(&sandbox.config, &config).await?;
        let records = self.records.clone();
        let of_pod = sandbox.config.log_directory.clone();
        let log_directory =
            self.blocking("choosing a log directory", move || Ok(records.log_directory(&of_pod))).await?;

        let id = ContainerId(random_id()?);
        sandbox.config.log_directory = log_directory;
        let record = ContainerRecord::new(&id, &sandbox, &config, SystemTime::now());
        let is_overflow = self.config.overflow.iter().any(|it| record.log_path().starts_with(&it.logs));
        let warn = self.warn(&sandbox.config.pod, &config.name);
        let account = Account::open(&pod_account, &config, files, threads.clone(), warn);
        let cpu = account.cpu.clone();
        let log = Log::new(
            record.log_path().to_owned(),
            if is_overflow { crate::logs::Rotation::OVERFLOW } else { self.config.rotation },
            self.config.log_flush_interval,
            self.threads.batch().clone(),
            Box::new(move |work| cpu.run(work)),
        );
        let records = self.records.clone();
        let saved = record.clone();
        self.blocking("recording a container", move || records.save_container(&saved)).await?;
        let host = HostState::of(&program, &self.events, self.sqlite_loader(), custom);
        let tracing = self.config.tracing.as_ref();
        let making = ContainerParts {
            record,
            net,
            log,
            components: program.components().count(),
            plan,
            name_files,
            is_toolbox: program.imports.toolbox,
            adapter: program
                .components()
                .map(|component| component.imports.adapter)
                .max()
                .unwrap_or_default(),
            variables: crate::container::variables::of_application(&program.config),
            threads,
            volumes: self.volumes.clone(),
            problems: Problems::new(self.events.clone()),
            account,
            tracer: tracing.map(|tracing| tracer::of(tracing, &sandbox.config.pod, &config)),
        };
        let linked = Arc::new(LinkedContainer::new(Container::new(config, making), host, program));
        self.tables.lock().containers.insert(id.clone(), ContainerEntry::Current(linked.clone()));
        self.hold_log(&linked.container).await;
        Ok(id)
    }

    /// Checks that a container is granted the embedding program's interfaces that a program imports.
    pub(super) fn check_grants(
        &self,
        program: &Arc<Program>,
        config: &ContainerConfig,
    ) -> Result<(), NotGranted> {
        program.components().try_for_each(|one| self.config.interfaces.check(&one.imports.custom, config))
    }

    /// Plans a container's files, on its own threads: its mounts may hang.
    async fn inspect(
        &self,
        pod: &SandboxConfig,
        config: &ContainerConfig,
    ) -> Result<(Plan, NameFiles, FileThreads), RuntimeError> {
        let workload = Workload::of(&pod.pod.namespace, config);
        self.abandoned
            .admit(&workload, Instant::now())
            .map_err(|error| RuntimeError::Exhausted { why: error.to_string() })?;
        let threads = FileThreads::new().map_err(io_error("creating a container's threads"))?;
        let mounts = config.mounts.clone();
        let read_only_root = config.read_only_root;
        let pod = pod.clone();
        let sub_paths = config.sub_paths.clone();
        let host_mounts = config.host_mounts.clone();
        let inspected = threads.run(move || {
            Ok((plan_mounts(&mounts, &sub_paths, &host_mounts, read_only_root), NameFiles::of(&pod)))
        });
        let Ok(inspected) = tokio::time::timeout(INSPECT_TIMEOUT, inspected).await else {
            self.abandoned.add(workload, &threads, Instant::now());
            return Err(RuntimeError::TimedOut { what: "inspecting the container's mounts".to_owned() });
        };
        let (planned, name_files) = inspected.map_err(io_error("inspecting a container's mounts"))?;
        let planned = planned.map_err(|error| RuntimeError::Invalid { why: chain(&error) })?;
        Ok((planned, name_files, threads))
    }

    /// Compiles and links the guest that runs SQLite, when a container first needs it.
    fn sqlite_loader(self: &Arc<Self>) -> SqliteLoader {
        let inner = Arc::downgrade(self);
        Box::new(move || {
            let inner = inner.upgrade();
            // The result is shared, so the work is neither charged to the guest that asks nor ended with it.
            let loading = tokio::spawn(async move {
                let inner = inner.ok_or(LoadError::Stopping)?;
                let source = sampan_images::sqlite_module().ok_or(LoadError::Stopping)?;
                let bytes = source.bytes.read()?;
                inner.module(source.digest, bytes.into()).await
            });
            Box::pin(async { loading.await? })
        })
    }

    /// Sends a container's warnings as events.
    fn warn(&self, pod: &PodRef, container: &str) -> WarningSink {
        let events = self.events.clone();
        let pod = pod.clone();
        let container = container.to_owned();
        Box::new(move |reason, message| {
            let pod = pod.clone();
            let container = container.clone();
            // This fails if no receiver exists.
            let _ = events.send(ContainerEvent::Warning { pod, container, reason, message });
        })
    }

    /// Loads and links the container's image.
    async fn program(self: &Arc<Self>, config: &ContainerConfig) -> Result<Arc<Program>, RuntimeError> {
        if let Some(program) = self.programs.linked(&config.image_id) {
            return Ok(program);
        }
        let artifact = self.artifacts.artifact(&config.image_id).await;
        let artifact = artifact.map_err(|error| RuntimeError::Invalid { why: chain(&error) })?;
        let linked = self.programs.link(&config.image_id, &artifact);
        let program = linked
            .map_err(|error| RuntimeError::Invalid { why: format!("image {}: {error:#}", config.image) })?;
        if artifact.tier() == Tier::Baseline {
            self.optimise(config, &program);
        }
        Ok(program)
    }

    /// Replaces baseline code in the background. That continues after the container's end, for the next one.
    fn optimise(self: &Arc<Self>, config: &ContainerConfig, program: &Arc<Program>) {
        let image = config.image.clone();
        let id = config.image_id.clone();
        let artifacts = self.artifacts.clone();
        let inner = Arc::downgrade(self);
        let program = Arc::downgrade(program);
        let delay = self.config.optimise_after;
        sampan_util::spawn(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
                if program.strong_count() == 0 {
                    return;
                }
            }
            let replaced = artifacts.optimised(&id).await.map_err(LoadError::from).and_then(|optimised| {
                let Some(inner) = inner.upgrade() else { return Ok(()) };
                let Some(program) = program.upgrade() else { return Ok(()) };
                inner.programs.replace(&program, &optimised).map_err(LoadError::Link)
            });
            if let Err(error) = replaced {
                tracing::warn!(
                    image,
                    error = chain(&error),
                    "failed to optimise the image; it keeps running as slower baseline code"
                );
            }
        });
    }

    pub(super) async fn start(self: &Arc<Self>, id: &ContainerId) -> Result<(), RuntimeError> {
        let linked = self.linked(id)?;
        let container = linked.container.clone();
        let Some(program) = linked.program() else {
            return Err(RuntimeError::Start { why: "the container has ended".into() });
        };
        for (reason, message) in program.warnings() {
            container.account.event(reason, &message);
        }
        if program.command().is_some() {
            self.start_command(id, linked, program).await
        } else {
            self.start_handler(id, linked, program).await
        }
    }

    async fn start_command(
        self: &Arc<Self>,
        id: &ContainerId,
        linked: Arc<LinkedContainer>,
        program: Arc<Program>,
    ) -> Result<(), RuntimeError> {
        let container = linked.container.clone();
        if let Some(handler) = program.mismatch.foreign_handler() {
            return self.fail_start(id, &linked, StartError::ForeignHandler(handler)).await;
        }
        let command_slot = take_command(&container)?;
        let (program, launch) = match self.main_command(&container, program).await {
            Ok(found) => found,
            Err(error) => return self.fail_start(id, &linked, error).await,
        };
        let later = LaterAddresses::new(&container, &self.config.host_addresses);
        let forwarded = host_ports::of_command(
            &container.config.ports,
            &container.net,
            &self.config.host_addresses.borrow(),
        );
        let descriptors = own_descriptors(&container, forwarded.len());
        let forwarded = self.forward_and_mark_running(id, &linked, &forwarded).await?;
        self.send_event(id, &container, Transition::Started);
        if let Some(later) = later {
            self.threads.http().spawn(later.serve(Server::Command));
        }
        if let Some(port) = container.config.ports.iter().find(|port| port.protocol == "TCP") {
            self.threads.batch().spawn(expect_listener(
                container.clone(),
                port.container_port,
                program.mismatch.can_listen,
            ));
        }
        let inner = self.clone();
        let id = id.clone();
        self.threads.batch().spawn(async move {
            // The log file exists from the start, even if the guest writes nothing.
            let log = container.log.clone();
            let _ = tokio::task::spawn_blocking(move || log.touch()).await;
            let ended = match program.command() {
                Some(pre) => {
                    command::run(&container, linked.host.clone(), pre, program.imports.shutdown, launch).await
                }
                None => Termination::CannotRun("the image is not a command".to_owned()),
            };
            // The leases and ports are released before the exit is reported, so that a restart finds them free.
            drop(program);
            drop(command_slot);
            drop(descriptors);
            if container.stop.is_cancelled() {
                container.kill.run_until_cancelled(forwarded.drain()).await;
            }
            forwarded.end().await;
            inner.ended(&id, &linked, ended).await;
        });
        Ok(())
    }

    /// The last step of a start that can fail: opens the container's forwarded host ports, and changes its state.
    async fn forward_and_mark_running(
        self: &Arc<Self>,
        id: &ContainerId,
        linked: &Arc<LinkedContainer>,
        wanted: &[host_ports::Forward],
    ) -> Result<host_ports::Forwards, RuntimeError> {
        let forwarded = {
            let _entered = self.threads.http().enter();
            host_ports::forward(wanted, &linked.container)
        };
        let forwarded = match forwarded {
            Ok(forwarded) => forwarded,
            Err(error) => return self.fail_start(id, linked, error.into()).await,
        };
        // The container may have been stopped meanwhile, and its ports must not stay bound then.
        if let Err(error) = linked.container.mark_running() {
            forwarded.end().await;
            return Err(error);
        }
        Ok(forwarded)
    }

    /// The program that a container runs, and its launch. In the toolbox, the container's command selects one as that of
    /// `exec` does. Any other image has only its module.
    async fn main_command(
        self: &Arc<Self>,
        container: &Arc<Container>,
        own: Arc<Program>,
    ) -> Result<(Arc<Program>, Arc<Launch>), StartError> {
        let launch = self.launch(container, &own).await?;
        if !own.imports.toolbox || container.config.command.is_empty() {
            return Ok((own, launch));
        }
        match self.resolve_program(container, own, launch.arguments().to_vec(), &launch).await {
            Ok((program, arguments)) => Ok((program, Arc::new(launch.of_command(arguments, Vec::new())))),
            Err(RuntimeError::Start { why }) => Err(StartError::Command(why)),
            Err(error) => Err(StartError::Command(chain(&error))),
        }
    }

    pub(super) async fn launch(
        &self,
        container: &Arc<Container>,
        program: &Arc<Program>,
    ) -> Result<Arc<Launch>, StartError> {
        let container = container.clone();
        let program = program.clone();
        let records = self.records.clone();
        let made =
            self.threads.batch().spawn(async move { container.launch(&records, &program.config).await });
        Ok(AbortOnDropHandle::new(made).await??)
    }

    async fn start_handler(
        self: &Arc<Self>,
        id: &ContainerId,
        linked: Arc<LinkedContainer>,
        program: Arc<Program>,
    ) -> Result<(), RuntimeError> {
        let container = linked.container.clone();
        let later = LaterAddresses::new(&container, &self.config.host_addresses);
        let mut addresses = host_ports::of_handler(
            &container.config.ports,
            &container.net,
            &self.config.host_addresses.borrow(),
        );
        if !program.serves_http() {
            addresses.clear();
        } else if addresses.is_empty() {
            return self.fail_start(id, &linked, StartError::NoAddress).await;
        }
        // A socket belongs to the tokio runtime in which it is created.
        let listeners = {
            let _entered = self.threads.http().enter();
            listen(&addresses, &container)
        };
        let listeners = match listeners {
            Ok(listeners) => listeners,
            Err(error) => return self.fail_start(id, &linked, error.into()).await,
        };
        let (handler, triggers) = match self.handler(&linked, &program).await {
            Ok(made) => made,
            Err(error) => return self.fail_start(id, &linked, error).await,
        };
        let forwarded = host_ports::beside_handler(
            &container.config.ports,
            &container.net,
            &self.config.host_addresses.borrow(),
        );
        let descriptors = own_descriptors(&container, addresses.len() + forwarded.len());
        let forwarded = self.forward_and_mark_running(id, &linked, &forwarded).await?;
        self.handler_addresses.add(&addresses, &handler);
        if let Some(later) = later {
            let server = Server::Handler(program.serves_http().then(|| handler.clone()));
            self.threads.http().spawn(later.serve(server));
        }
        self.send_event(id, &container, Transition::Started);
        let inner = self.clone();
        let id = id.clone();
        self.threads.http().spawn(async move {
            for trigger in triggers {
                handler.spawn_trigger(trigger);
            }
            let ended = container.account.cpu.clone().poll(Box::pin(handler.clone().run(listeners))).await;
            inner.handler_addresses.remove(&addresses, &handler);
            forwarded.end().await;
            drop(descriptors);
            inner.ended(&id, &linked, ended).await;
        });
        Ok(())
    }

    /// The HTTP server and the triggers of a container that has no command.
    async fn handler(
        &self,
        linked: &LinkedContainer,
        program: &Arc<Program>,
    ) -> Result<(Arc<Handler>, Vec<BoxFuture<'static, ()>>), StartError> {
        let container = &linked.container;
        let settings = self.config.handlers.of_container(container)?;
        let components = Instantiator::of(container, linked.host.as_ref(), program, &self.records);
        let handler = Handler::new(container, &components, &settings)?;
        application::prepare(&components).await?;
        let handler = Arc::new(handler);
        let triggers = triggers::plan(&components, &settings, &self.sessions).await?;
        Ok((handler, triggers))
    }

    /// Records the end of a container that could not be started.
    async fn fail_start<T>(
        self: &Arc<Self>,
        id: &ContainerId,
        linked: &Arc<LinkedContainer>,
        error: StartError,
    ) -> Result<T, RuntimeError> {
        linked.container.mark_running()?;
        let why = chain(&error);
        let inner = self.clone();
        let linked = linked.clone();
        let id = id.clone();
        let ended = Termination::CannotRun(why.clone());
        let _ = self.threads.batch().spawn(async move { inner.ended(&id, &linked, ended).await }).await;
        Err(RuntimeError::Start { why })
    }

    async fn ended(self: &Arc<Self>, id: &ContainerId, linked: &LinkedContainer, ended: Termination) {
        if let Some(custom) = linked.host.as_ref().and_then(|host| host.custom.as_ref()) {
            custom.hold.release().await;
        }
        self.finish(linked, ended).await;
        let container = &linked.container;
        let workload = Workload::of(&container.record().pod().namespace, &container.config);
        self.abandoned.add(workload, &container.threads, Instant::now());
        self.send_event(id, container, Transition::Exited);
    }

    fn send_event(&self, id: &ContainerId, container: &Container, happened: Transition) {
        let pod = container.record().pod().clone();
        let container = id.clone();
        // This fails if no receiver exists.
        let _ = self.events.send(match happened {
            Transition::Started => ContainerEvent::Started { pod, container },
            Transition::Exited => ContainerEvent::Exited { pod, container },
        });
    }
}

enum Transition {
    Started,
    Exited,
}

/// Resolves the mounts' host paths and finds out their types, then plans the files. Blocking.
///
/// No link on such a path is followed later: a container that has a whole volume could replace a `subPath` by one.
fn plan_mounts(
    mounts: &[Mount],
    sub_paths: &[PathBuf],
    host_mounts: &[String],
    read_only_root: bool,
) -> Result<Plan, MountError> {
    let mut kinds = Vec::with_capacity(mounts.len());
    for mount in mounts {
        let inaccessible = |source| MountError::Inaccessible { path: mount.host_path.clone(), source };
        let host_path = mount.host_path.canonicalize().map_err(inaccessible)?;
        if host_path != mount.host_path && sub_paths.contains(&mount.host_path) {
            return Err(inaccessible(std::io::Error::other("a link has replaced a part of the subPath")));
        }
        kinds.push((Mount { host_path, ..mount.clone() }, kind(&mount.host_path)?));
    }
    Ok(plan(&kinds, host_mounts, read_only_root)?)
}

fn kind(path: &Path) -> Result<Kind, MountError> {
    match std::fs::metadata(path) {
        Ok(found) if found.is_dir() => Ok(Kind::Directory),
        Ok(found) if found.is_file() => Ok(Kind::File),
        Ok(_) => Err(MountError::SpecialFile(path.to_owned())),
        Err(source) => Err(MountError::Inaccessible { path: path.to_owned(), source }),
    }
}
