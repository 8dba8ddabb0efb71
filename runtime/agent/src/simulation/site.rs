//! A server with the real API, scheduler and controllers, and one site behind a link.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams};
use parking_lot::Mutex;
use sampan_apiserver::{ApiServer, Config, UserInfo};
use sampan_client::SharedInformers;
use sampan_controllers::api_service::ApiService;
use sampan_controllers::stand_in::ANNOTATION;
use sampan_controllers::{ControllersConfig, NodeLifecycleConfig};
use sampan_pki::{Pki, ServingNames};
use sampan_scheduler::{Profiles, Scheduler};
use sampan_store::MemoryStore;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::clock::note;
use super::machine::{Machine, World};
use super::uplink::Uplink;

pub(super) const NAMESPACE: &str = "site-shop";

pub(super) struct Site {
    server: ApiServer,
    client: kube::Client,
    link: watch::Sender<bool>,
    pub(super) machines: BTreeMap<String, Machine>,
    pub(super) world: Arc<Mutex<World>>,
    directory: tempfile::TempDir,
}

impl Site {
    pub(super) async fn start(machines: usize) -> Self {
        let pki = Arc::new(Pki::in_memory(ServingNames::new([], [])).unwrap());
        let server =
            ApiServer::new(Config::new(Arc::new(MemoryStore::new()), pki, "127.0.0.1:6443")).await.unwrap();
        start_controllers(&server);
        let mut site = Self {
            client: kube::Client::new(server.service(UserInfo::admin("admin")), "default"),
            server,
            link: watch::Sender::new(true),
            machines: BTreeMap::new(),
            world: Arc::default(),
            directory: tempfile::tempdir().unwrap(),
        };
        for name in (1..=machines).map(|number| format!("gateway-{number}")) {
            let annotations = json!({"sampan.dev/autonomous": "true", ANNOTATION: "true"});
            let metadata =
                json!({"name": name, "labels": {"sampan.dev/site": "shop"}, "annotations": annotations});
            site.apply(json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata})).await;
            tokio::spawn(heartbeats(site.client.clone(), name.clone(), site.link.subscribe()));
            site.boot(&name);
        }
        site
    }

    pub(super) fn set_link(&self, is_up: bool) {
        if self.link.send_replace(is_up) != is_up {
            note(if is_up { "the link is up" } else { "the link is down" });
        }
    }

    /// Starts a machine, after a power cut if it runs.
    pub(super) fn boot(&mut self, name: &str) {
        self.machines.remove(name);
        let uplink = Uplink::new(self.server.service(UserInfo::node(name)), self.link.subscribe());
        self.machines.insert(name.into(), Machine::boot(name, self.directory.path(), uplink, &self.world));
    }

    fn api(&self, api_version: &str, kind: &str) -> Api<DynamicObject> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
        match kind {
            "Node" | "Delegation" => Api::all_with(self.client.clone(), &resource),
            _ => Api::namespaced_with(self.client.clone(), NAMESPACE, &resource),
        }
    }

    pub(super) async fn apply(&self, object: Value) {
        let text = |pointer: &str| object.pointer(pointer).unwrap().as_str().unwrap();
        let (api, params) = (self.api(text("/apiVersion"), text("/kind")), PatchParams::apply("story"));
        api.patch(text("/metadata/name"), &params, &Patch::Apply(&object)).await.unwrap();
    }

    pub(super) async fn list(&self, api_version: &str, kind: &str) -> Vec<Value> {
        let listed = self.api(api_version, kind).list(&ListParams::default()).await.unwrap();
        listed.iter().map(|object| json!(object)).collect()
    }

    /// Whether each machine has the Delegations that the server has for it.
    pub(super) async fn has_all_delegations(&self) -> bool {
        self.list("sampan.dev/v1", "Delegation").await.iter().all(|delegation| {
            let mirror = &self.machines[delegation["spec"]["nodeName"].as_str().unwrap()].mirror;
            let held = mirror
                .shelved_one(&format!("delegations/{}", delegation["metadata"]["name"].as_str().unwrap()));
            held.is_some_and(|held| {
                serde_json::from_slice::<Value>(&held).unwrap()["spec"] == delegation["spec"]
            })
        })
    }

    /// What the site's clients see: the versions that answer for each application, and each pod of the StatefulSet.
    pub(super) fn served(&mut self) -> BTreeSet<String> {
        self.machines.values_mut().for_each(Machine::check);
        let world = self.world.lock();
        let ready = world.containers.values().filter(|container| world.is_ready(container));
        ready
            .map(|one| format!("{} {}", if one.app == "db" { &one.pod } else { &one.app }, one.image))
            .collect()
    }
}

fn start_controllers(server: &ApiServer) {
    let client = |name: &str| kube::Client::new(server.service(UserInfo::component(name)), "default");
    let (manager, shutdown) = (client("system:kube-controller-manager"), CancellationToken::new());
    let mut informers = SharedInformers::new(manager.clone());
    let servers = watch::channel(vec!["192.0.2.1:6443".parse().unwrap()]).1;
    let config = ControllersConfig {
        root_ca: watch::channel("pem".to_owned()).1,
        api: ApiService { address: "10.43.0.1".parse().unwrap(), servers },
        dns: None,
        signer: None,
        nodes: NodeLifecycleConfig { grace: Duration::from_secs(60), own_node: None },
        load_balancers: Default::default(),
    };
    let scheduler = Scheduler::new(Profiles::default(), client("system:kube-scheduler"), &mut informers);
    tokio::spawn(scheduler.run(shutdown.clone()));
    tokio::spawn(sampan_controllers::run(&manager, config, &mut informers, &shutdown));
    tokio::spawn(informers.run(shutdown));
}

/// Reports a node as ready while the link is up.
async fn heartbeats(client: kube::Client, node: String, mut link: watch::Receiver<bool>) {
    let nodes = Api::<Node>::all(client);
    loop {
        link.wait_for(|is_up| *is_up).await.unwrap();
        let now = sampan_api::time::format_seconds(jiff::Timestamp::now());
        let mut ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": now});
        if !sampan_readiness::node_readiness(&json!(nodes.get(&node).await.unwrap())).is_ready() {
            ready["lastTransitionTime"] = now.into();
        }
        let room = json!({"cpu": "2", "memory": "1Gi", "pods": "110"});
        let info = json!({"kubeletVersion": "v1.37.0+sampan.0.6.0"});
        let status = json!({"status": {"conditions": [ready], "capacity": room, "allocatable": room, "nodeInfo": info}});
        nodes.patch_status(&node, &PatchParams::default(), &Patch::Strategic(status)).await.unwrap();
        tokio::select! {
            () = sleep(Duration::from_secs(45)) => {}
            _ = link.changed() => {}
        }
    }
}
