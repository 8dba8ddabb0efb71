//! Plans upgrade a cluster whose machines each have their own installed binary.

use std::path::Path;

use kube::api::{Api, ApiResource, DynamicObject, Patch, PatchParams};
use kube::core::GroupVersionKind;
use sampan_upgrade::{Directory, State, Upgrade};
use serde_json::{Value, json};

use crate::agents::{joining, node_ready, until};
use crate::machine::{Build, Machine, first, first_of, path, reads, wait_for_voters, write};
use crate::self_upgrade::Vendor;

async fn plans(server: &Machine) -> Api<DynamicObject> {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("sampan.dev", "v1", "Plan"));
    Api::all_with(server.client().await, &resource)
}

async fn apply(plans: &Api<DynamicObject>, spec: Value) -> kube::Result<DynamicObject> {
    let plan =
        json!({"apiVersion": "sampan.dev/v1", "kind": "Plan", "metadata": {"name": "all"}, "spec": spec});
    plans.patch("all", &PatchParams::apply("test"), &Patch::Apply(plan)).await
}

fn spec(file: &Path) -> Value {
    json!({"version": "v99.0.0", "binary": {"file": file}, "minReady": "1s", "readyTimeout": "60s"})
}

/// The status of the Plan's present generation, once it has this value.
async fn status_with(plans: &Api<DynamicObject>, server: &Machine, pointer: &str, value: &str) -> Value {
    until(value, server, || async {
        let plan = plans.get("all").await.ok()?;
        let status = plan.data.get("status")?;
        let is_current = status["observedGeneration"].as_i64() == plan.metadata.generation;
        (is_current && status.pointer(pointer)? == value).then(|| status.clone())
    })
    .await
}

fn last_upgrade(machine: &Machine) -> Option<Upgrade> {
    Directory::new(&machine.data_dir()).last_upgrade()
}

/// Restarts in the same process keep the arguments, so these must name the port.
async fn pin_port(server: &mut Machine) {
    server.stop();
    server.start().await;
}

#[track_caller]
fn assert_confirmed_in_order(machines: &[&Machine]) {
    let upgrades: Vec<Upgrade> = machines.iter().map(|machine| last_upgrade(machine).unwrap()).collect();
    assert!(upgrades.iter().all(|it| it.state == State::Confirmed && it.to == "99.0.0"), "{upgrades:?}");
    assert!(upgrades.is_sorted_by_key(|it| it.time), "{upgrades:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_plan_cannot_do_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let server = first(&["--upgrade-key", &path(directory.path(), "missing.pub")]).await;
    let (plans, valid) = (plans(&server).await, spec(&directory.path().join("sampan")));
    for (field, value) in [("cordon", json!(true)), ("drain", json!({"force": true})), ("binary", json!({}))]
    {
        let mut refused = valid.clone();
        refused[field] = value;
        let error = apply(&plans, refused).await.unwrap_err().to_string();
        assert!(error.contains(&format!("spec.{field}")), "{error}");
    }
    apply(&plans, valid).await.unwrap();
    let status = status_with(&plans, &server, "/machines/0/step", "Unsupported").await;
    assert!(status["message"].as_str().unwrap().starts_with("s1: it has no key"), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: three machines hash their binaries and restart"]
async fn a_bad_binary_stops_after_one_machine_and_a_good_one_reaches_all() {
    let vendors = [Vendor::new(), Vendor::new(), Vendor::new()];
    let key = vendors[0].path("key.pub").display().to_string();
    let mut server = first_of(Build::Other(vendors[0].installed()), &["--upgrade-key", &key]).await;
    pin_port(&mut server).await;
    let mut agents = Vec::new();
    for (name, vendor) in [("a1", &vendors[1]), ("a2", &vendors[2])] {
        let mut agent = vendor.install_on(joining(name, &server));
        agent.add_arguments(&["--upgrade-key", &key]);
        agent.spawn();
        node_ready(&server.client().await, &agent, "True").await;
        agents.push(agent);
    }
    write(&server, "before").await;
    let plans = plans(&server).await;

    apply(&plans, spec(&vendors[0].release("98.0.0", "pass", "real"))).await.unwrap();
    let status = status_with(&plans, &server, "/phase", "Failed").await;
    assert_eq!(status["failure"], "s1: the binary has version 98.0.0, and the Plan names 99.0.0");

    let mut bad = spec(&vendors[0].release("99.0.0", "pass", "crash"));
    let is_agent = json!({"key": "node-role.kubernetes.io/control-plane", "operator": "DoesNotExist"});
    bad["nodeSelector"] = json!({"matchExpressions": [is_agent]});
    apply(&plans, bad).await.unwrap();
    let status = status_with(&plans, &server, "/phase", "Failed").await;
    assert!(status["message"].as_str().unwrap().starts_with("a1: rolled back"), "{status}");
    assert!(last_upgrade(&server).is_none() && last_upgrade(&agents[1]).is_none());

    apply(&plans, spec(&vendors[0].release("99.0.0", "pass", "real"))).await.unwrap();
    assert_eq!(status_with(&plans, &server, "/phase", "Complete").await["upgraded"], "3/3");
    assert_confirmed_in_order(&[&server, &agents[0], &agents[1]]);
    assert!(reads(&server, "before").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: three machines hash their binaries and restart"]
async fn servers_without_nodes_are_upgraded_although_the_leader_is_killed() {
    let vendors = [Vendor::new(), Vendor::new(), Vendor::new()];
    let key = vendors[0].path("key.pub").display().to_string();
    let mut servers = vec![first_of(Build::Other(vendors[0].installed()), &["--upgrade-key", &key]).await];
    for (name, vendor) in [("s2", &vendors[1]), ("s3", &vendors[2])] {
        let (url, token) = (servers[0].url(), servers[0].token("server"));
        let arguments = ["--server", &url, "--token", &token, "--upgrade-key", &key];
        let mut server = vendor.install_on(Machine::server(name, &arguments));
        server.start().await;
        servers.push(server);
    }
    wait_for_voters(&servers[0], 3).await;
    for server in &mut servers {
        pin_port(server).await;
    }
    write(&servers[0], "before").await;
    let leader = crate::machine::leader(&servers, &servers[0]);
    let plans = plans(&servers[0]).await;
    apply(&plans, spec(&vendors[0].release("99.0.0", "pass", "real"))).await.unwrap();
    status_with(&plans, &servers[0], "/phase", "Upgrading").await;
    servers[leader].kill();
    servers[leader].start().await;
    status_with(&plans, &servers[0], "/phase", "Complete").await;
    for server in &servers {
        assert_confirmed_in_order(&[server]);
    }
    assert!(reads(&servers[0], "before").await);
}
