//! Defaults of nodes.

use sampan_api::defaults::fill::{self, Object, child};

/// Sets the defaults: `allocatable` equals `capacity`.
pub(crate) fn apply(object: &mut Object) {
    if let Some(status) = child(object, "status")
        && let Some(capacity) = status.get("capacity").filter(|c| !c.is_null()).cloned()
    {
        fill::absent(status, "allocatable", capacity);
    }
    if let Some(spec) = child(object, "spec") {
        fill::first_of(spec, "podCIDR", "podCIDRs", |cidr| cidr.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::defaulted;

    #[test]
    fn nodes_can_give_away_what_they_have() {
        assert_eq!(
            defaulted(
                "nodes",
                json!({"spec": {"podCIDR": "10.0.0.0/24"}, "status": {"capacity": {"cpu": "2000m", "memory": "1024Ki"}}})
            ),
            json!({
                "spec": {"podCIDR": "10.0.0.0/24", "podCIDRs": ["10.0.0.0/24"]},
                "status": {"capacity": {"cpu": "2", "memory": "1Mi"}, "allocatable": {"cpu": "2", "memory": "1Mi"}},
            })
        );
        let own = json!({"status": {"capacity": {"cpu": "2"}, "allocatable": {"cpu": "1"}}});
        assert_eq!(defaulted("nodes", own.clone()), own);
    }
}
