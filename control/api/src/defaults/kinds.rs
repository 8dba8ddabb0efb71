//! Defaults of what is no kind with a folder of its own in the API server.

use serde_json::json;

use super::fill::{self, Object, text};

/// A pod has the first of its addresses twice, as `podIP` and in `podIPs`.
pub(super) fn pod_addresses(status: &mut Object) {
    if !text(status, "podIP").is_empty() || status.contains_key("podIPs") {
        fill::first_of(status, "podIP", "podIPs", |ip| json!({ "ip": ip }));
    }
}
