//! The control socket, on which `sampan health`, support bundles and upgrades ask this process.

use std::sync::Weak;
use std::time::Duration;

use futures::StreamExt as _;
use jiff::Timestamp;
use sampan_backup::{Existing, Location, SaveOptions};
use sampan_upgrade::control::{self, Request, Response, Status};
use sampan_upgrade::{Directory, Service};
use sampan_util::error::chain;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;

use super::parts::Health;
use super::report::{Reporter, VERSION};
use crate::standalone;
use crate::supervisor::Supervisor;
use sampan_config::settings::NodeSettings;
use sampan_config::snapshot_text;

/// How many requests are served at the same time.
const MAX_CLIENTS: usize = 8;
/// How many problems fit into a response.
const MAX_PROBLEMS: usize = 200;

/// Serves the control socket until it is dropped.
pub struct ControlSocket {
    directory: Directory,
    task: JoinHandle<()>,
}

impl ControlSocket {
    /// Begins to serve, and records how the service was started. The service runs even if this fails.
    pub fn start(settings: &NodeSettings, health: &Health, supervisor: &Supervisor) -> Option<Self> {
        let directory = Directory::new(&settings.data_dir);
        let listener = match control::listen(&directory) {
            Ok(listener) => listener,
            // The error that follows names the other process.
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => return None,
            Err(error) => {
                tracing::warn!(%error, "failed to create the control socket; 'sampan health' and 'sampan upgrade' will not work");
                drop(directory.set_service(None));
                return None;
            }
        };
        let service = standalone::installed().map(|installed| {
            Service::of_this_process(installed.to_owned(), VERSION, settings.level.number())
        });
        if let Err(error) = directory.set_service(service.as_ref()) {
            tracing::warn!(%error, "failed to record how this service was started, which 'sampan upgrade' needs");
        }
        let state = Reporter::new(settings, health, supervisor);
        let task = sampan_util::spawn(serve(listener, state));
        Some(Self { directory, task })
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        self.task.abort();
        control::remove(&self.directory);
        // A machine that failed to join leaves its data directory empty.
        if !self.directory.data_dir().join("tls").exists() {
            self.directory.discard();
        }
    }
}

async fn serve(listener: UnixListener, state: Reporter) {
    let clients = futures::stream::poll_fn(|cx| listener.poll_accept(cx).map(Some));
    let state = &state;
    let serve = |accepted: std::io::Result<(UnixStream, _)>| async move {
        match accepted {
            Ok((stream, _)) => Box::pin(serve_client(stream, state)).await,
            // The process has no descriptors left.
            Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
        }
    };
    clients.for_each_concurrent(MAX_CLIENTS, serve).await;
}

async fn serve_client(mut stream: UnixStream, state: &Reporter) {
    let Ok(request) = control::receive(&mut stream).await else { return };
    let response = match request {
        Request::Status => Ok(state.status().await),
        Request::Problems => Ok(problems(state).await),
        Request::Images => images(state).await,
        Request::Snapshot => save_snapshot(state).await,
        Request::Restart if standalone::installed().is_some() => Ok(Status::default()),
        Request::Restart => Err("this process cannot be upgraded".to_owned()),
    };
    drop(control::respond(&mut stream, &response).await);
    if request == Request::Restart && response.is_ok() {
        standalone::restart();
    }
}

async fn problems(state: &Reporter) -> Status {
    let (mut status, mut list) = Box::pin(state.own_problems()).await;
    // What decides on the exit code must not be cut off.
    list.sort_by_key(|problem| !problem.fails(&status.name));
    if let Some(first) = list.get(MAX_PROBLEMS).cloned() {
        let message =
            format!("{}; {} further problems are not listed", first.message, list.len() - MAX_PROBLEMS - 1);
        list.truncate(MAX_PROBLEMS);
        list.push(sampan_problems::Problem { message, ..first });
    }
    status.list = list;
    status
}

async fn images(state: &Reporter) -> Response {
    let mut status = state.status().await;
    if let Some(node) = state.health.parts().node {
        status.images = node.images().await.map_err(|error| chain(&error))?;
    }
    Ok(status)
}

async fn save_snapshot(Reporter { settings, health, .. }: &Reporter) -> Response {
    let store = health.parts().store.as_ref().and_then(Weak::upgrade);
    let store = store.ok_or("the server is starting, or waits for a quorum")?;
    let options = SaveOptions {
        origin: snapshot_text::origin(store.cluster_id().to_string(), &settings.name),
        created: Timestamp::now(),
        seal: None,
        private: None,
        existing: Existing::Replace,
        shared: Vec::new(),
    };
    let location =
        Location::file(&Directory::new(&settings.data_dir).snapshot()).map_err(|error| chain(&error))?;
    sampan_backup::save(&*store, &location, &options).await.map_err(|error| chain(&error))?;
    Ok(Status::default())
}
