//! What an update of one part of an object leaves alone.

use serde_json::Value;

use crate::strategy::Part;
use crate::validation::view::{restore, same};

/// Puts back what an update of one part may not change: status, or everything else.
pub(crate) fn restore_parts(part: Part, object: &mut Value, old: &Value) {
    if part == Part::Status {
        keep_all_but_status(object, old);
    } else {
        restore(object, old, "status");
    }
}

/// Leaves of the object only status and metadata; the rest is as it was.
pub(super) fn keep_all_but_status(object: &mut Value, old: &Value) {
    let names: Vec<String> = [&*object, old]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(|members| members.keys().cloned())
        .filter(|name| !matches!(name.as_str(), "status" | "metadata" | "kind" | "apiVersion"))
        .collect();
    for name in names {
        restore(object, old, &name);
    }
}

/// Whether two specs differ in nothing but these members.
pub(super) fn same_but(new: &Value, old: &Value, members: &[&str]) -> bool {
    let mut new = new.clone();
    members.iter().for_each(|name| restore(&mut new, old, name));
    same(&new, old)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_update_leaves_the_rest_alone() {
        let old = json!({"metadata": {"a": 1}, "spec": {"b": 1}, "status": {"c": 1}});
        let mut new = json!({"metadata": {"a": 2}, "spec": {"b": 2}, "status": {"c": 2}, "data": {}});
        keep_all_but_status(&mut new, &old);
        assert_eq!(new, json!({"metadata": {"a": 2}, "spec": {"b": 1}, "status": {"c": 2}}));
    }
}
