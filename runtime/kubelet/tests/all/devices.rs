//! Granted devices, device plugins, and extended resources that an administrator advertises.

use std::path::Path;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use sampan_kubelet::Config;
use sampan_kubelet::devices::proto::device_plugin_server::{DevicePlugin, DevicePluginServer};
use sampan_kubelet::devices::proto::registration_client::RegistrationClient;
use sampan_kubelet::devices::proto::{self, Empty};
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::{UnixListenerStream, WatchStream};
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status};

use crate::harness::{TestNode, eventually};

const RESOURCE: &str = "example.com/port";

/// Creates a pod whose container has the pod's name and asks for one device.
fn ask(node: &TestNode, name: &str) {
    let resources = json!({ "limits": { RESOURCE: "1" } });
    node.pod(name, json!({ "containers": [{ "name": name, "image": "there:1", "command": ["run"], "resources": resources }] }));
}

/// Waits until the node reports this capacity and allocatable amount.
async fn reports(node: &TestNode, wanted: Value) {
    let found = || {
        let status = &node.api.get("nodes", "", "n1").unwrap()["status"];
        json!([status["capacity"][RESOURCE], status["allocatable"][RESOURCE]])
    };
    eventually("the node's resources", || (found() == wanted).then_some(()), || found().to_string()).await;
}

#[tokio::test]
async fn a_container_keeps_its_granted_device_over_a_restart_of_the_node() {
    let grant = |config: &mut Config| {
        let paths = ["/dev/null", "/dev/zero", "/dev/unplugged"];
        config.devices = paths.map(|path| format!("{RESOURCE}={path}").parse().unwrap()).into();
    };
    let path = |node: &TestNode, name| node.runtime.newest(name).unwrap().config.devices[0].host_path.clone();
    let node = TestNode::start_with(grant).await;
    reports(&node, json!(["3", "2"])).await;
    for (name, device) in [("p", "/dev/null"), ("q", "/dev/zero")] {
        ask(&node, name);
        node.phase(name, "Running").await;
        assert_eq!(path(&node, name), Path::new(device));
    }
    node.api.delete_pod("ns", "p", 1);
    node.gone("p").await;
    let node = TestNode::launch_again(node.stop().await, grant).await;
    let restarted = || node.runtime.newest("q").filter(|container| container.config.attempt == 1);
    eventually("a restart", restarted, String::new).await;
    assert_eq!(path(&node, "q"), Path::new("/dev/zero"));
    ask(&node, "r");
    node.phase("r", "Running").await;
    assert_eq!(path(&node, "r"), Path::new("/dev/null"));
    ask(&node, "s");
    assert!(node.waiting("s", "CreateContainerConfigError").await.contains("not enough devices"));
}

#[tokio::test]
async fn an_offline_node_frees_the_device_of_a_pod_that_it_does_not_know() {
    let (_link, offline) = watch::channel(sampan_client::ApiLink::default());
    let configure = |config: &mut Config| {
        config.devices = vec![format!("{RESOURCE}=/dev/null").parse().unwrap()];
        config.link = Some(offline.clone());
    };
    let node = TestNode::start_with(configure).await;
    reports(&node, json!(["1", "1"])).await;
    ask(&node, "p");
    node.phase("p", "Running").await;
    let stopped = node.stop().await;
    stopped.0.delete_pod("ns", "p", 0);
    let node = TestNode::launch_again(stopped, configure).await;
    reports(&node, json!(["1", "1"])).await;
    ask(&node, "q");
    node.phase("q", "Running").await;
    assert!(node.runtime.newest("p").is_some(), "its record stays until a server has listed the pods");
}

#[tokio::test]
async fn an_administrator_adds_and_removes_an_extended_resource() {
    let node = TestNode::start().await;
    node.api.edit("nodes", "", "n1", |node| node["status"]["capacity"][RESOURCE] = json!("1"));
    reports(&node, json!(["1", "1"])).await;
    ask(&node, "p");
    node.phase("p", "Running").await;
    ask(&node, "q");
    assert_eq!(node.phase("q", "Failed").await["status"]["reason"], format!("OutOf{RESOURCE}"));
    node.api.edit("nodes", "", "n1", |node| {
        drop(node["status"]["capacity"].as_object_mut().unwrap().remove(RESOURCE))
    });
    reports(&node, json!([null, null])).await;
}

/// A plugin with the devices `a` and `b` that prefers the last one.
struct Plugin {
    health_of_a: watch::Receiver<&'static str>,
    prepared: mpsc::UnboundedSender<Vec<String>>,
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl DevicePlugin for Plugin {
    type ListAndWatchStream = BoxStream<'static, Result<proto::DeviceList, Status>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Answer<proto::Options> {
        Ok(Response::new(proto::Options {
            pre_start_required: true,
            get_preferred_allocation_available: true,
        }))
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Answer<Self::ListAndWatchStream> {
        fn list(health: &str) -> proto::DeviceList {
            let device = |id: &str, health: &str| proto::Device { id: id.into(), health: health.into() };
            proto::DeviceList { devices: vec![device("a", health), device("b", "Healthy")] }
        }
        Ok(Response::new(WatchStream::new(self.health_of_a.clone()).map(list).map(Ok).boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        request: Request<proto::Choices>,
    ) -> Answer<proto::DeviceIdLists> {
        let ids = request.into_inner().containers[0].available.pop().into_iter().collect();
        Ok(Response::new(proto::DeviceIdLists { containers: vec![proto::DeviceIds { ids }] }))
    }

    async fn allocate(&self, request: Request<proto::DeviceIdLists>) -> Answer<proto::Allocations> {
        let id = request.into_inner().containers[0].ids.join(",");
        let file = proto::DeviceFile {
            container_path: "/dev/port".into(),
            host_path: format!("/dev/{id}"),
            permissions: "r".into(),
        };
        let allocation = proto::Allocation {
            envs: [("PORT".into(), id)].into(),
            devices: vec![file],
            ..Default::default()
        };
        Ok(Response::new(proto::Allocations { containers: vec![allocation] }))
    }

    async fn pre_start_container(&self, request: Request<proto::DeviceIds>) -> Answer<Empty> {
        self.prepared.send(request.into_inner().ids).unwrap();
        Ok(Response::new(Empty {}))
    }
}

/// An HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, stream][..], payload].concat()
}

/// Waits for the message that only a successful call has.
async fn is_accepted(kubelet: &mut tokio::net::UnixStream, stream: u8) -> bool {
    use tokio::io::AsyncReadExt as _;
    loop {
        let mut head = [0_u8; 9];
        kubelet.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        kubelet.read_exact(&mut payload).await.unwrap();
        let (is_data, is_reset, is_last) = (head[3] == 0, head[3] == 3, head[4] & 1 == 1);
        if head[8] == stream && (is_data || is_reset || is_last) {
            return is_data;
        }
    }
}

#[tokio::test]
async fn a_plugin_in_go_registers_with_the_sockets_path_as_authority() {
    use prost::Message as _;
    use tokio::io::AsyncWriteExt as _;
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start_with(|config| config.device_plugin_dir = Some(folder.path().into())).await;
    let socket = folder.path().join("kubelet.sock");
    eventually("the kubelet's socket", || socket.exists().then_some(()), String::new).await;
    let ((_health, health_of_a), (prepared, _preparations)) =
        (watch::channel("Healthy"), mpsc::unbounded_channel());
    let listener = tokio::net::UnixListener::bind(folder.path().join("p.sock")).unwrap();
    let service = DevicePluginServer::new(Plugin { health_of_a, prepared });
    tokio::spawn(Server::builder().serve_with_incoming(service, UnixListenerStream::new(listener)));
    let request = proto::RegisterRequest {
        version: "v1beta1".into(),
        endpoint: "p.sock".into(),
        resource_name: RESOURCE.into(),
    };
    let mut message = vec![0, 0, 0, 0, u8::try_from(request.encoded_len()).unwrap()];
    message.extend(request.encode_to_vec());
    // As Go encodes headers: with Huffman coding, and each new one is added to the dynamic table.
    for authority in [
        // /var/lib/kubelet/device-plugins/kubelet.sock
        "41a063b8ec628346c75b632d054b1217b98855aba2d98d5218eb6c65a0a95d07275f",
        // The same with %2F for each slash.
        "41a754587b8ec545868346a8b0f5b632d054aa2c3217b98855aba2d98d5215161eb6c65a0a95d07275",
    ] {
        // POST, http, /v1beta1.Registration/Register; then content-type, user-agent and te.
        let before = "8386459563b8632a4615f6966321360d263d4c6d2cc6424b67";
        let after = "5f8b1d75d0620d263d4c4d65647a8b9acac8b4c7602bb6e2ecff40027465864d833505b11f";
        let mut kubelet = tokio::net::UnixStream::connect(&socket).await.unwrap();
        kubelet.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        kubelet.write_all(&frame(4, 0, 0, &[])).await.unwrap();
        // The second request refers to the table's entries.
        for (stream, block) in [(1, [before, authority, after].concat()), (3, "8386c2c1c0bfbe".to_owned())] {
            let block = sampan_util::hex::decode(&block).unwrap();
            let frames = [frame(1, 4, stream, &block), frame(0, 1, stream, &message)].concat();
            kubelet.write_all(&frames).await.unwrap();
            assert!(is_accepted(&mut kubelet, stream).await, "{authority}, stream {stream}");
        }
    }
    reports(&node, json!(["2", "2"])).await;
}

#[tokio::test]
async fn a_plugins_devices_are_advertised_and_assigned_while_it_runs() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start_with(|config| config.device_plugin_dir = Some(folder.path().into())).await;
    let socket = folder.path().join("kubelet.sock");
    eventually("the kubelet's socket", || socket.exists().then_some(()), String::new).await;
    let endpoint = Endpoint::try_from(format!("unix://{}", socket.display())).unwrap();
    let mut kubelet = RegistrationClient::new(endpoint.connect_lazy());
    for (version, endpoint, resource, accepted) in [
        ("v1alpha", "p.sock", RESOURCE, false),
        ("v1beta1", "p.sock", "cpu", false),
        ("v1beta1", "inner/p.sock", RESOURCE, false),
        ("v1beta1", "p.sock", RESOURCE, true),
    ] {
        let request = proto::RegisterRequest {
            version: version.into(),
            endpoint: endpoint.into(),
            resource_name: resource.into(),
        };
        assert_eq!(kubelet.register(request).await.is_ok(), accepted, "{version} {endpoint} {resource}");
    }
    let ((health, health_of_a), (prepared, mut preparations)) =
        (watch::channel("Healthy"), mpsc::unbounded_channel());
    let listener = tokio::net::UnixListener::bind(folder.path().join("p.sock")).unwrap();
    let service = DevicePluginServer::new(Plugin { health_of_a, prepared });
    tokio::spawn(Server::builder().serve_with_incoming(service, UnixListenerStream::new(listener)));
    reports(&node, json!(["2", "2"])).await;

    ask(&node, "p");
    node.phase("p", "Running").await;
    let config = node.runtime.newest("p").unwrap().config;
    let device = sampan_cri::Device {
        resource: RESOURCE.into(),
        host_path: "/dev/b".into(),
        container_path: "/dev/port".into(),
        permissions: "r".into(),
    };
    assert_eq!((config.devices, &config.env[0]), (vec![device], &("PORT".into(), "b".into())));
    assert_eq!(preparations.try_recv().unwrap(), ["b"]);

    health.send("Unhealthy").unwrap();
    reports(&node, json!(["2", "1"])).await;
    drop(health);
    reports(&node, json!(["2", "0"])).await;
    ask(&node, "q");
    assert!(node.waiting("q", "CreateContainerConfigError").await.ends_with("the plugin is not registered"));
}
