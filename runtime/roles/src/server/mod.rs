//! `sampan dev` and `sampan server`: a whole cluster, or one of its servers, on this machine. Components start
//! in the order of their dependencies and stop in reverse.
//!
//! [`setup`] determines this machine's identity and opens its store; [`control_plane`] starts the
//! control plane; this file calls them in order.

#[cfg(feature = "acme")]
mod acme;
mod admin_access;
mod announce;
mod api_service;
pub mod auto_restore;
mod clock;
pub mod cluster_keys;
pub mod cluster_secret;
mod content;
mod control_plane;
mod device_settings;
#[cfg(feature = "etcd")]
mod etcd;
#[cfg_attr(not(feature = "etcd"), allow(dead_code, reason = "only former members' URLs are removed then"))]
mod etcd_urls;
mod extension;
mod extra_cidrs;
pub mod factory_bundle;
mod forced;
mod group;
mod kubeconfig_file;
mod last_good;
mod listen;
pub mod look_up;
mod lost_keys;
mod metrics;
mod names;
mod open_error;
mod own_node;
mod peers;
mod plans;
mod pod_cidrs;
pub mod problems;
mod read_only;
mod releases;
pub mod restored;
mod revocations;
mod setup;
pub mod snapshots;
pub mod staged_restore;
pub mod store;
mod store_faults;
pub mod upload;
mod waiting;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use sampan_apiserver::{ApiServer, UserInfo};
use tokio::net::TcpListener;

use control_plane::ControlPlane;
use own_node::OwnNode;
use sampan_base::data_dir;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::mode::Mode;
use sampan_config::settings::Settings;
use sampan_process::components::Components;
use sampan_process::running::RunningServices;
use sampan_process::stop::Stop;
use sampan_process::supervisor::Supervisor;
use sampan_process::watchdog::Watchdog;
use sampan_process::{disk, mounts};
use setup::ServerSetup;

pub use extension::Extension;

/// A stop that takes longer is announced.
const SLOW_STOP: Duration = Duration::from_secs(1);

/// How long a component of the control plane may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a server until it is stopped or fails.
pub fn run(
    settings: &Settings,
    supervisor: Supervisor,
    extension: Option<&dyn Extension>,
) -> Result<ExitCode, CommandError> {
    let process = RunningServices::new(settings.mode, &settings.node, supervisor);
    process.run(&settings.node, Box::pin(serve(Context { settings, process: &process, extension })))
}

/// What a server is run with.
#[derive(Clone, Copy)]
struct Context<'a> {
    settings: &'a Settings,
    process: &'a RunningServices,
    extension: Option<&'a dyn Extension>,
}

async fn serve(context: Context<'_>) -> Result<ExitCode, CommandError> {
    let Context { settings, process, .. } = context;
    let mut stop = process.supervisor.stop_requests()?;
    let _watchdog = Watchdog::start(&process.health.liveness(), &process.supervisor);
    if settings.mode != Mode::Dev
        && mounts::wait(&settings.node, &process.supervisor, &mut stop).await? == mounts::WaitOutcome::Stopped
    {
        return Ok(ExitCode::SUCCESS);
    }
    crate::factory_reset::finish_at_start(&settings.node).await?;
    Box::pin(staged_restore::finish_at_start(&settings.node.data_dir)).await?;
    if let Some(stand_in) = Box::pin(read_only::StandIn::find(settings)).await {
        return Box::pin(stand_in.run(settings, process, &mut stop)).await;
    }
    let listener = if listen::address_is_pending(settings) { None } else { Some(bind(settings).await?) };
    let port = match &listener {
        Some(listener) => listener.local_addr().with_context(|| "the API's port".to_owned())?.port(),
        None => settings.port,
    };
    data_dir::prepare(&settings.node.data_dir)?;
    crate::stored_bundles::migrate(&settings.node.data_dir);
    factory_bundle::offer_if_new(settings).await?;
    process.start(&settings.node);
    let _control =
        sampan_process::health::ControlSocket::start(&settings.node, &process.health, &process.supervisor);
    let mut node = OwnNode::start(settings, process, port)?;
    let prepare = async {
        let listener = match listener {
            Some(listener) => listener,
            None => {
                listen::wait_for_address(settings).await;
                bind(settings).await?
            }
        };
        Ok((ServerSetup::prepare(settings, process, port, &listener).await?, listener))
    };
    let prepared = tokio::select! {
        setup = prepare => setup.map(Some),
        never = disk::follow(&settings.node.data_dir, || false, || false) => never,
        () = stop.requested() => Ok(None),
        error = node.failed() => Err(error),
    };
    let (setup, listener) = match prepared {
        Ok(Some(setup)) => setup,
        other => {
            node.stop().await;
            return other.map(|_| ExitCode::SUCCESS);
        }
    };
    // This comes so late because a server that fails to join leaves nothing behind.
    crate::factory_files::record_once(&settings.node.data_dir);
    node.router.set_server_pki(Arc::clone(&setup.pki));
    process.health.set_store(&setup.store);
    if let Some(machines) = &setup.machines {
        node.clock.set(&machines.clock);
    }
    let needs_stand_in = || settings.agent && setup.store.members().len() > 1;
    let outcome = tokio::select! {
        outcome = serve_on(context, &setup, node, (listener, port), &mut stop) => outcome,
        never = disk::follow(&settings.node.data_dir, || setup.store.is_read_only(), needs_stand_in) => never,
        never = store_faults::restart_after_failure(&setup.store) => never,
    };
    // A component may have ended with the store before the disk was checked again. After a signal, this does nothing.
    if setup.store.is_read_only() && needs_stand_in() && sampan_process::standalone::installed().is_some() {
        sampan_process::standalone::restart();
    }
    setup.close().await?;
    outcome
}

async fn bind(settings: &Settings) -> Result<TcpListener, CommandError> {
    match settings.mode {
        Mode::Dev => listen::tcp(settings).await,
        Mode::Server | Mode::Agent => listen::tcp_and_udp(settings).await,
    }
}

async fn serve_on(
    context: Context<'_>,
    setup: &ServerSetup,
    mut node: OwnNode,
    (listener, port): (TcpListener, u16),
    stop: &mut Stop,
) -> Result<ExitCode, CommandError> {
    let Context { settings, process, .. } = context;
    let mut components = Components::default();
    process.supervisor.start_components(&mut components, process.health.liveness());
    let router = node.router.clone();
    let planned = tokio::select! {
        control_plane = ControlPlane::start(&mut components, settings, process, setup, listener, port, router) => control_plane.map(Some),
        // A server without a leader may wait here for a long time.
        () = stop.requested() => Ok(None),
        error = setup.removed() => Err(error),
        error = node.failed() => Err(error),
    };
    let started = match planned {
        Ok(Some(control_plane)) => tokio::select! {
            started = attach(&mut components, context, setup, &control_plane, &mut node, port) => started.map(|()| Some(control_plane.api)),
            () = stop.requested() => Ok(None),
            error = setup.removed() => Err(error),
        },
        Ok(None) => Ok(None),
        Err(error) => Err(error),
    };
    let code = match started {
        Ok(Some(api)) => tokio::select! {
            () = stop.requested() => Ok(ExitCode::SUCCESS),
            error = setup.removed() => Err(error),
            error = node.failed() => Err(error),
            error = while_ready(context, &api) => Err(error),
            error = store_faults::failure_without_restart(&setup.store) => Err(error),
            name = components.failed() => {
                tracing::error!(component = name, "component ended unexpectedly; stopping");
                Ok(ExitCode::FAILURE)
            }
        },
        Ok(None) => Ok(ExitCode::SUCCESS),
        Err(error) => Err(error),
    };
    process.supervisor.stopping();
    let ending = async {
        node.stop().await;
        components.stop().await;
    };
    let announced = async {
        tokio::time::sleep(SLOW_STOP).await;
        context.extension.inspect(|extension| extension.announce_slow_stop());
        std::future::pending().await
    };
    tokio::select! {
        () = ending => code,
        () = announced => code,
        () = stop.requested() => Err(CommandError::new("forced shutdown: received a second stop signal")),
    }
}

/// Lets the health checks use the API, and runs the extension; returns only if that fails.
async fn while_ready(Context { settings, process, extension }: Context<'_>, api: &ApiServer) -> CommandError {
    let inbox = sampan_releases::Inbox::new(&settings.node.data_dir);
    let offered = Box::new(move || inbox.offered());
    let data_dir = settings.node.data_dir.clone();
    let is_restoring = Box::new(move || restored::Restored::is_pending(&data_dir));
    let _server =
        process.health.set_server(sampan_process::health::Server { api: api.clone(), offered, is_restoring });
    if let Some(extension) = extension
        && let Err(error) = extension.run(settings, process, api).await
    {
        return error;
    }
    std::future::pending().await
}

/// Connects the node to its control plane, and prints the API's address.
async fn attach(
    components: &mut Components,
    Context { settings, process, extension }: Context<'_>,
    setup: &ServerSetup,
    control_plane: &ControlPlane,
    node: &mut OwnNode,
    port: u16,
) -> Result<(), CommandError> {
    // This comes before the node, so that no pod of a Release starts with the variables' defaults.
    if let Some(file) = &settings.device_settings {
        Box::pin(device_settings::create_if_missing(file, &control_plane.api)).await?;
    }
    let service = control_plane.api.service(UserInfo::node(&settings.node.name));
    let service = service.with_reproducible(|path| path.ends_with("/status"));
    // The extension is polled first: the registry of `sampan dev` listens before the node starts pods that pull from it.
    let extended = async {
        match extension {
            Some(extension) => extension.start(components, settings, &control_plane.api).await,
            None => Ok(()),
        }
    };
    futures::future::try_join(extended, node.attach(setup.ranges(settings, port), service)).await?;
    setup.store.begin_first_checkpoint();
    auto_restore::announce(settings, &control_plane.api);
    let url = names::url(settings, port);
    kubeconfig_file::write(settings, &url, &setup.pki.admin_kubeconfig(&url))?;
    kubeconfig_file::keep_current(settings, &url, &setup.pki);
    control_plane.admin_access.start(components, settings, &process.health, &setup.pki, &url);
    announce::ready(settings, &process.supervisor, extension, &url, control_plane.join.as_ref()).await
}
