//! `ComponentStatus`: the health of the control plane's components. Controller manager and scheduler are parts of
//! this server and reported as healthy whenever it answers; for `etcd-0` the store is checked.

use http::Response;
use sampan_api::scheme::Resource;
use sampan_api::status::Status;
use serde_json::{Value, json};

use super::unstored::{self, Columns};
use crate::body::Body;
use crate::call::Call;
use sampan_kinds::validation::view::{list, text, walk};

const PARTS: [&str; 3] = ["controller-manager", "etcd-0", "scheduler"];

const COLUMNS: Columns = Columns {
    heads: &[("Name", "name"), ("Status", ""), ("Message", ""), ("Error", "")],
    cells: |object| {
        let condition = list(object, "conditions").first().unwrap_or(&Value::Null);
        let healthy = if text(condition, "status") == "True" { "Healthy" } else { "Unhealthy" };
        vec![
            walk(object, &["metadata", "name"]).clone(),
            healthy.into(),
            text(condition, "message").into(),
            text(condition, "error").into(),
        ]
    },
};

/// Returns the status of one component, or of all.
pub(super) async fn serve(call: &Call, resource: &Resource) -> Result<Response<Body>, Status> {
    call.warnings.add("v1 ComponentStatus is deprecated in v1.19+");
    let one = call.info.verb == "get";
    let store = call.state.caches.wait_current().await.err().map(|status| status.message);
    let status = |name: &str| {
        let mut condition = json!({"type": "Healthy", "status": "True", "message": "ok"});
        if let Some(why) = store.as_ref().filter(|_| name == "etcd-0") {
            condition = json!({"type": "Healthy", "status": "False", "message": "", "error": why});
        }
        json!({"metadata": {"name": name}, "conditions": [condition]})
    };
    let wanted = PARTS.into_iter().filter(|name| !one || **name == call.info.name);
    let found: Vec<Value> = wanted.map(status).collect();
    if one && found.is_empty() {
        return Err(Status::not_found(resource, &call.info.name));
    }
    unstored::answer(call, resource, found, &COLUMNS)
}
