//! Admission of connections (`exec`, `attach`, `portforward`, `proxy`): webhooks and policies may refuse them.

use sampan_api::status::Status;
use serde_json::{Map, Value, json};

use crate::call::{Call, Target};
use crate::request::Query;
use sampan_kinds::strategy::Part;

/// Whether a subresource is for connections, which admission has to allow.
pub(super) fn is_asked(subresource: &str) -> bool {
    matches!(subresource, "attach" | "exec" | "portforward" | "proxy")
}

/// Runs the admission for a connection; fails if it is refused.
pub(super) async fn review(call: &Call, target: Target<'_>) -> Result<(), Status> {
    let subresource = target.resource.subresource(&call.info.subresource);
    let kind = subresource.map(|subresource| subresource.kind.as_str()).unwrap_or_default();
    let options = options(kind, &call.query, &call.info.rest.join("/"));
    let write = call.write(target, Part::Main, false, &Value::Null);
    call.state.admission.connect(&write, &call.info.name, options).await
}

/// The query parameters of a connection as an object, such as `PodExecOptions`.
fn options(kind: &str, query: &Query, path: &str) -> Value {
    let mut options = Map::new();
    options.insert("kind".to_owned(), kind.into());
    options.insert("apiVersion".to_owned(), "v1".into());
    match kind {
        "PodAttachOptions" | "PodExecOptions" => {
            let shown = |name: &str| query.get(name).is_none() || query.flag(name);
            for (name, is_set) in [
                ("stdin", query.flag("stdin")),
                ("stdout", shown("stdout")),
                ("stderr", shown("stderr")),
                ("tty", query.flag("tty")),
            ] {
                if is_set {
                    options.insert(name.to_owned(), true.into());
                }
            }
            if let Some(container) = query.get("container").filter(|name| !name.is_empty()) {
                options.insert("container".to_owned(), container.into());
            }
            if kind == "PodExecOptions" {
                options.insert("command".to_owned(), query.all("command").collect());
            }
        }
        "PodPortForwardOptions" => {
            let ports = query.all("ports").flat_map(|ports| ports.split(','));
            let ports: Vec<i64> = ports.filter_map(|port| port.parse().ok()).collect();
            if !ports.is_empty() {
                options.insert("ports".to_owned(), json!(ports));
            }
        }
        _ => {
            if !path.is_empty() {
                options.insert("path".to_owned(), path.into());
            }
        }
    }
    Value::Object(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_say_what_the_connection_is_for() {
        for (kind, query, path, expected) in [
            (
                "PodExecOptions",
                "command=a&command=b&stdin=true&container=c&stderr=false",
                "",
                json!({"stdin": true, "stdout": true, "container": "c", "command": ["a", "b"]}),
            ),
            ("PodPortForwardOptions", "ports=80&ports=443", "", json!({"ports": [80, 443]})),
            ("ServiceProxyOptions", "", "x/y", json!({"path": "x/y"})),
        ] {
            let mut expected = expected;
            expected["kind"] = kind.into();
            expected["apiVersion"] = "v1".into();
            assert_eq!(options(kind, &Query::parse(query), path), expected);
        }
    }
}
