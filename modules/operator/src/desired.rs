//! What should exist for a Greeter. Pure.

use sampan_guest::api::{Value, json};

pub const API_VERSION: &str = "examples.sampan.dev/v1";
/// Its value is the Greeter's name.
pub const LABEL: &str = "examples.sampan.dev/greeter";
const PORT: u16 = 8080;

fn labels(greeter: &Value) -> Value {
    json!({LABEL: greeter["metadata"]["name"]})
}

fn metadata(greeter: &Value) -> Value {
    let (name, uid) = (&greeter["metadata"]["name"], &greeter["metadata"]["uid"]);
    let owner =
        json!({"apiVersion": API_VERSION, "kind": "Greeter", "name": name, "uid": uid, "controller": true});
    json!({"name": name, "labels": labels(greeter), "ownerReferences": [owner]})
}

pub fn deployment(greeter: &Value) -> Value {
    let container = json!({
        "name": "page",
        "image": "sampan/hello-http",
        "ports": [{"containerPort": PORT}],
        "env": [{"name": "GREETING", "value": greeter["spec"]["greeting"]}],
    });
    let spec = json!({
        "replicas": greeter["spec"]["replicas"],
        "selector": {"matchLabels": labels(greeter)},
        "template": {"metadata": {"labels": labels(greeter)}, "spec": {"containers": [container]}},
    });
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata(greeter), "spec": spec})
}

pub fn service(greeter: &Value) -> Value {
    let spec = json!({"selector": labels(greeter), "ports": [{"port": PORT}]});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata(greeter), "spec": spec})
}

pub fn status(greeter: &Value, deployment: &Value, service: &Value) -> Value {
    let address = service["spec"]["clusterIP"].as_str().and_then(|address| address.parse().ok());
    json!({
        "observedGeneration": greeter["metadata"]["generation"],
        "readyReplicas": deployment["status"]["readyReplicas"].as_u64().unwrap_or(0),
        "url": address.map(|address| format!("http://{}/", std::net::SocketAddr::new(address, PORT))),
    })
}
