//! A mock container runtime at a socket: it implements the CRI with the containers of the fake runtime.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::{Stream, StreamExt as _};
use http_body_util::Empty;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use sampan_cri::testing::FakeRuntime;
use sampan_cri::{
    ContainerId, ContainerRuntime as _, ContainerState, Input, Output, RuntimeError, SandboxId, Streams,
};
use sampan_linux::proto::cri::runtime_service_server::{RuntimeService, RuntimeServiceServer};
use sampan_linux::proto::cri::*;
use sampan_streaming::remote_command::{self, SPDY, Session, StreamOptions, WEBSOCKET};
use sampan_streaming::upgrade;
use tokio::net::{TcpListener, UnixListener};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

#[derive(Clone)]
pub(crate) struct Mock {
    pub(crate) fake: Arc<FakeRuntime>,
    /// Notified when a slow start has begun.
    pub(crate) starting: Arc<tokio::sync::Notify>,
    known: Arc<Mutex<MockState>>,
    streams: SocketAddr,
}

/// The requests for sandboxes and containers, by ID.
#[derive(Default)]
struct MockState {
    sandboxes: HashMap<String, PodSandboxConfig>,
    containers: HashMap<String, (String, ContainerConfig)>,
    /// Commands whose streams will be connected next.
    commands: Vec<ExecRequest>,
    /// Containers that are reported in the state `UNKNOWN` until they end.
    lost: Vec<String>,
    /// How long a start takes.
    start_time: Duration,
    /// Whether a slow start is in progress.
    is_starting: bool,
    /// Whether the next stop of a sandbox fails.
    fails_next_stop: bool,
}

impl Mock {
    /// Serves at a path until the test ends.
    pub(crate) async fn serve(socket: &Path) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mock = Self {
            fake: FakeRuntime::new(),
            starting: Arc::default(),
            known: Arc::default(),
            streams: listener.local_addr().unwrap(),
        };
        tokio::spawn(mock.clone().serve_streams(listener));
        let incoming = UnixListenerStream::new(UnixListener::bind(socket).unwrap());
        let server = tonic::transport::Server::builder().add_service(RuntimeServiceServer::new(mock.clone()));
        tokio::spawn(server.serve_with_incoming(incoming));
        mock
    }

    /// The request with which a container was created.
    pub(crate) fn request_of(&self, id: &ContainerId) -> ContainerConfig {
        self.known.lock().containers[id.0.trim_start_matches("mock://")].1.clone()
    }

    /// Makes all containers ones of an earlier boot.
    pub(crate) fn reboot(&self) {
        for (_, config) in self.known.lock().containers.values_mut() {
            if let Some(volumes) = config.annotations.get_mut("sampan.dev/synced-volumes") {
                *volumes = volumes.replace(r#""boot_id":""#, r#""boot_id":"before "#);
            }
        }
    }

    /// Makes the next stop of a sandbox fail.
    pub(crate) fn fail_next_stop(&self) {
        self.known.lock().fails_next_stop = true;
    }

    /// Loses track of a container, which keeps running.
    pub(crate) fn lose(&self, id: &ContainerId) {
        self.known.lock().lost.push(id.0.trim_start_matches("mock://").to_owned());
    }

    /// Makes starts slow. As in containerd 1, a container that is created meanwhile is broken.
    pub(crate) fn slow_down_starts(&self) {
        self.known.lock().start_time = Duration::from_millis(200);
    }

    async fn serve_streams(self, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let mock = self.clone();
            let answer = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
                let mock = mock.clone();
                async move {
                    let number: usize = request.uri().path()[1..].parse().unwrap();
                    let command = mock.known.lock().commands[number].clone();
                    let agreed = upgrade::agree(request.headers(), &SPDY, &WEBSOCKET).unwrap();
                    let response = agreed.response::<Empty<bytes::Bytes>>();
                    let connection = hyper::upgrade::on(&mut request);
                    tokio::spawn(async move {
                        let connection = TokioIo::new(connection.await.unwrap());
                        let wanted = StreamOptions {
                            stdin: command.stdin,
                            stdout: command.stdout,
                            stderr: command.stderr,
                            tty: command.tty,
                        };
                        let run = |session| mock.command(command, session);
                        drop(remote_command::serve(connection, &agreed, wanted, run).await);
                    });
                    Ok::<_, std::convert::Infallible>(response)
                }
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), answer)
                .with_upgrades();
            tokio::spawn(connection);
        }
    }

    async fn command(&self, command: ExecRequest, session: Session) -> Vec<u8> {
        let output = |stream| Some(Box::new(stream?) as Output);
        let streams = Streams {
            stdin: session.stdin.map(|stdin| Box::new(stdin) as Input),
            stdout: output(session.stdout),
            stderr: output(session.stderr),
            terminal: None,
        };
        let code = self.fake.exec(&ContainerId(command.container_id), command.cmd, streams).await.unwrap();
        let status = if code == 0 {
            serde_json::json!({ "status": "Success" })
        } else {
            let cause = serde_json::json!({ "reason": "ExitCode", "message": code.to_string() });
            serde_json::json!({ "status": "Failure", "details": { "causes": [cause] } })
        };
        status.to_string().into_bytes()
    }

    fn listed(&self, id: &str, state: &ContainerState) -> Container {
        let known = self.known.lock();
        let (sandbox, config) = &known.containers[id];
        let is_lost = known.lost.iter().any(|lost| lost == id) && !matches!(state, ContainerState::Exited(_));
        Container {
            id: id.to_owned(),
            pod_sandbox_id: sandbox.clone(),
            metadata: config.metadata.clone(),
            state: if is_lost { 3 } else { number(state) },
            labels: config.labels.clone(),
            annotations: config.annotations.clone(),
            ..Default::default()
        }
    }
}

fn number(state: &ContainerState) -> i32 {
    match state {
        ContainerState::Created => 0,
        ContainerState::Running { .. } => 1,
        ContainerState::Exited(_) => 2,
    }
}

fn nanoseconds(time: SystemTime) -> i64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_nanos().try_into().unwrap()
}

fn refuse(error: RuntimeError) -> Status {
    match error {
        RuntimeError::NotFound { what } => Status::not_found(what),
        other => Status::unknown(other.to_string()),
    }
}

type Answer<T> = Result<Response<T>, Status>;

fn answer<T>(answer: T) -> Answer<T> {
    Ok(Response::new(answer))
}

#[async_trait::async_trait]
impl RuntimeService for Mock {
    async fn version(&self, _: Request<VersionRequest>) -> Answer<VersionResponse> {
        answer(VersionResponse {
            runtime_name: "mock".into(),
            runtime_version: "v1.2.3".into(),
            ..Default::default()
        })
    }

    async fn status(&self, _: Request<StatusRequest>) -> Answer<StatusResponse> {
        answer(StatusResponse::default())
    }

    async fn runtime_config(&self, _: Request<RuntimeConfigRequest>) -> Answer<RuntimeConfigResponse> {
        Err(Status::unimplemented("as in containerd 1"))
    }

    async fn run_pod_sandbox(&self, request: Request<RunPodSandboxRequest>) -> Answer<RunPodSandboxResponse> {
        let config = request.into_inner().config.unwrap();
        let made_from = serde_json::from_str(&config.annotations["sampan.dev/sandbox"]).unwrap();
        let id = self.fake.run_sandbox(made_from).await.map_err(refuse)?.0;
        self.known.lock().sandboxes.insert(id.clone(), config);
        answer(RunPodSandboxResponse { pod_sandbox_id: id })
    }

    async fn stop_pod_sandbox(
        &self,
        request: Request<StopPodSandboxRequest>,
    ) -> Answer<StopPodSandboxResponse> {
        let id = SandboxId(request.into_inner().pod_sandbox_id);
        if std::mem::take(&mut self.known.lock().fails_next_stop) {
            return Err(Status::unknown("failed to destroy the network"));
        }
        self.fake.stop_sandbox(&id).await.map_err(refuse)?;
        answer(StopPodSandboxResponse {})
    }

    async fn remove_pod_sandbox(
        &self,
        request: Request<RemovePodSandboxRequest>,
    ) -> Answer<RemovePodSandboxResponse> {
        let id = SandboxId(request.into_inner().pod_sandbox_id);
        self.fake.remove_sandbox(&id).await.map_err(refuse)?;
        answer(RemovePodSandboxResponse {})
    }

    async fn pod_sandbox_status(
        &self,
        request: Request<PodSandboxStatusRequest>,
    ) -> Answer<PodSandboxStatusResponse> {
        let id = request.into_inner().pod_sandbox_id;
        let there = self.fake.sandboxes().iter().any(|sandbox| sandbox.status.id.0 == id);
        let known = self.known.lock();
        let config = known.sandboxes.get(&id).filter(|_| there);
        let config = config.ok_or_else(|| Status::not_found(id.clone()))?;
        let network = PodSandboxNetworkStatus { ip: config.annotations["sampan.dev/address"].clone() };
        let annotations = config.annotations.clone();
        let status = PodSandboxStatus { id, annotations, network: Some(network), ..Default::default() };
        let info = r#"{"runtimeSpec":{"linux":{"namespaces":[{"type":"network","path":"/n"}]}}}"#;
        answer(PodSandboxStatusResponse { status: Some(status), info: [("info".into(), info.into())].into() })
    }

    async fn list_pod_sandbox(
        &self,
        request: Request<ListPodSandboxRequest>,
    ) -> Answer<ListPodSandboxResponse> {
        let wanted = request.into_inner().filter.unwrap_or_default().label_selector;
        let known = self.known.lock();
        let item = |sandbox: sampan_cri::testing::FakeSandbox| {
            let config = known.sandboxes[&sandbox.status.id.0].clone();
            PodSandbox {
                id: sandbox.status.id.0,
                metadata: config.metadata,
                state: i32::from(!sandbox.status.ready),
                labels: config.labels,
                annotations: config.annotations,
                ..Default::default()
            }
        };
        let mut items: Vec<_> = self.fake.sandboxes().into_iter().map(item).collect();
        items.retain(|item| wanted.iter().all(|(key, value)| item.labels.get(key) == Some(value)));
        answer(ListPodSandboxResponse { items })
    }

    async fn create_container(
        &self,
        request: Request<CreateContainerRequest>,
    ) -> Answer<CreateContainerResponse> {
        let CreateContainerRequest { pod_sandbox_id, config, .. } = request.into_inner();
        let config = config.unwrap();
        if self.known.lock().is_starting {
            return Err(Status::unknown("lstat /proc/0/ns/ipc: no such file or directory"));
        }
        // As CRI-O does.
        if config.image.as_ref().unwrap().user_specified_image.is_empty() {
            return Err(Status::unknown("the image has no name"));
        }
        let metadata = config.metadata.clone().unwrap();
        let words: Vec<_> = config.command.iter().map(String::as_str).collect();
        let made = sampan_cri::ContainerConfig {
            name: metadata.name,
            log_path: config.log_path.clone().into(),
            ..crate::pods::container(&config.image.clone().unwrap().image, metadata.attempt, &words)
        };
        let sandbox = SandboxId(pod_sandbox_id.clone());
        let id = self.fake.create_container(&sandbox, made).await.map_err(refuse)?.0;
        self.known.lock().containers.insert(id.clone(), (pod_sandbox_id, config));
        answer(CreateContainerResponse { container_id: id })
    }

    async fn start_container(
        &self,
        request: Request<StartContainerRequest>,
    ) -> Answer<StartContainerResponse> {
        let id = ContainerId(request.into_inner().container_id);
        let start_time = self.known.lock().start_time;
        if !start_time.is_zero() {
            self.known.lock().is_starting = true;
            self.starting.notify_one();
            tokio::time::sleep(start_time).await;
            self.known.lock().is_starting = false;
        }
        self.fake.start_container(&id).await.map_err(refuse)?;
        answer(StartContainerResponse {})
    }

    async fn stop_container(&self, request: Request<StopContainerRequest>) -> Answer<StopContainerResponse> {
        let StopContainerRequest { container_id, timeout } = request.into_inner();
        let grace = Duration::from_secs(timeout.try_into().unwrap());
        self.fake.stop_container(&ContainerId(container_id), grace).await.map_err(refuse)?;
        answer(StopContainerResponse {})
    }

    async fn remove_container(
        &self,
        request: Request<RemoveContainerRequest>,
    ) -> Answer<RemoveContainerResponse> {
        let id = ContainerId(request.into_inner().container_id);
        self.fake.remove_container(&id).await.map_err(refuse)?;
        answer(RemoveContainerResponse {})
    }

    async fn list_containers(
        &self,
        request: Request<ListContainersRequest>,
    ) -> Answer<ListContainersResponse> {
        let filter = request.into_inner().filter.unwrap_or_default();
        let all = self.fake.list_containers(None).await.map_err(refuse)?;
        let containers = all.iter().map(|status| self.listed(&status.id.0, &status.state));
        let wanted = |container: &Container| {
            filter.pod_sandbox_id.is_empty() || filter.pod_sandbox_id == container.pod_sandbox_id
        };
        answer(ListContainersResponse { containers: containers.filter(wanted).collect() })
    }

    async fn container_status(
        &self,
        request: Request<ContainerStatusRequest>,
    ) -> Answer<ContainerStatusResponse> {
        let id = request.into_inner().container_id;
        let found = self.fake.container_status(&ContainerId(id.clone())).await.map_err(refuse)?;
        let listed = self.listed(&id, &found.state);
        let mut status = ContainerStatus {
            id,
            metadata: listed.metadata,
            state: listed.state,
            created_at: nanoseconds(found.created_at),
            labels: listed.labels,
            annotations: listed.annotations,
            log_path: found.log_path.to_str().unwrap().to_owned(),
            ..Default::default()
        };
        match found.state {
            ContainerState::Created => {}
            ContainerState::Running { started_at } => status.started_at = nanoseconds(started_at),
            ContainerState::Exited(exit) => {
                status.started_at = exit.started_at.map_or(0, nanoseconds);
                status.finished_at = nanoseconds(exit.finished_at);
                (status.exit_code, status.reason) = (exit.code, exit.reason);
            }
        }
        answer(ContainerStatusResponse { status: Some(status), ..Default::default() })
    }

    async fn update_container_resources(
        &self,
        _: Request<UpdateContainerResourcesRequest>,
    ) -> Answer<UpdateContainerResourcesResponse> {
        Err(Status::unimplemented("limits"))
    }

    async fn reopen_container_log(
        &self,
        _: Request<ReopenContainerLogRequest>,
    ) -> Answer<ReopenContainerLogResponse> {
        answer(ReopenContainerLogResponse {})
    }

    async fn exec_sync(&self, request: Request<ExecSyncRequest>) -> Answer<ExecSyncResponse> {
        let ExecSyncRequest { container_id, cmd, timeout } = request.into_inner();
        let limit = Duration::from_secs(timeout.try_into().unwrap());
        match self.fake.exec_sync(&ContainerId(container_id), cmd, limit).await {
            Ok(ended) => answer(ExecSyncResponse {
                stdout: ended.output,
                stderr: b"!".to_vec(),
                exit_code: ended.code,
            }),
            Err(RuntimeError::TimedOut { what }) => Err(Status::deadline_exceeded(what)),
            Err(error) => Err(refuse(error)),
        }
    }

    async fn exec(&self, request: Request<ExecRequest>) -> Answer<ExecResponse> {
        let mut known = self.known.lock();
        known.commands.push(request.into_inner());
        answer(ExecResponse { url: format!("http://{}/{}", self.streams, known.commands.len() - 1) })
    }

    async fn attach(&self, _: Request<AttachRequest>) -> Answer<AttachResponse> {
        Err(Status::unimplemented("attach"))
    }

    async fn container_stats(
        &self,
        request: Request<ContainerStatsRequest>,
    ) -> Answer<ContainerStatsResponse> {
        let id = ContainerId(request.into_inner().container_id);
        let stats = self.fake.container_stats(&id).await.map_err(refuse)?;
        let value = |value| Some(UInt64Value { value });
        answer(ContainerStatsResponse {
            stats: Some(ContainerStats {
                writable_layer: None,
                cpu: Some(CpuUsage { usage_core_nano_seconds: value(stats.cpu_nanos) }),
                memory: Some(MemoryUsage { working_set_bytes: value(stats.memory_bytes), usage_bytes: None }),
            }),
        })
    }

    type GetContainerEventsStream =
        Pin<Box<dyn Stream<Item = Result<ContainerEventResponse, Status>> + Send>>;

    async fn get_container_events(
        &self,
        _: Request<GetEventsRequest>,
    ) -> Answer<Self::GetContainerEventsStream> {
        answer(self.fake.events().map(|_| Ok(ContainerEventResponse::default())).boxed())
    }
}
