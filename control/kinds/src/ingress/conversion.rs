//! Ingresses of `networking.k8s.io/v1beta1` and `extensions/v1beta1`: backends were named in another way.

use sampan_api::scheme::Resource;
use serde_json::{Value, json};

use crate::old::Version;
use crate::validation::view::{member, part, remove, set, text};

/// Whether ingresses are requested in the old shape.
pub fn is_old(requested: &Resource) -> bool {
    requested.plural == "ingresses" && Version::of(requested) != Version::Stable
}

/// Converts from the old shape to the stored one.
pub fn to_stored(object: &mut Value) {
    convert(object, ("backend", "defaultBackend"), |old| {
        let mut new = json!({});
        if part(old, "serviceName").is_some() || part(old, "servicePort").is_some() {
            let port = match member(old, "servicePort") {
                Value::String(name) => json!({"name": name}),
                Value::Number(number) => json!({"number": number}),
                _ => json!({}),
            };
            new = json!({"service": {"name": text(old, "serviceName"), "port": port}});
        }
        new
    });
}

/// Converts from the stored shape to the old one.
pub fn from_stored(object: &mut Value) {
    convert(object, ("defaultBackend", "backend"), |new| {
        let Some(service) = part(new, "service") else { return json!({}) };
        let port = member(service, "port");
        let port = part(port, "name").or_else(|| part(port, "number")).cloned().unwrap_or_default();
        json!({"serviceName": text(service, "name"), "servicePort": port})
    });
}

/// Changes the default backend and those of all paths.
fn convert(object: &mut Value, (from, to): (&str, &str), change: impl Fn(&Value) -> Value) {
    let change = |backend: &Value| {
        let mut changed = change(backend);
        if let Some(resource) = part(backend, "resource") {
            set(&mut changed, &["resource"], resource.clone());
        }
        changed
    };
    let Some(spec) = object.get_mut("spec") else { return };
    if let Some(backend) = remove(spec, from) {
        set(spec, &[to], change(&backend));
    }
    for rule in spec.get_mut("rules").and_then(Value::as_array_mut).into_iter().flatten() {
        let paths = rule.pointer_mut("/http/paths").and_then(Value::as_array_mut);
        for backend in paths.into_iter().flatten().filter_map(|path| path.get_mut("backend")) {
            *backend = change(backend);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backends_of_old_ingresses_are_translated_and_lose_nothing() {
        let path = |backend: Value| json!({"path": "/a", "backend": backend});
        let old = json!({"spec": {
            "backend": {"serviceName": "web", "servicePort": 80},
            "rules": [{"host": "a.b", "http": {"paths": [
                path(json!({"serviceName": "shop", "servicePort": "http"})),
                path(json!({"resource": {"kind": "Bucket", "name": "b"}})),
            ]}}, {"host": "c.d"}],
        }});
        let new = json!({"spec": {
            "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}},
            "rules": [{"host": "a.b", "http": {"paths": [
                path(json!({"service": {"name": "shop", "port": {"name": "http"}}})),
                path(json!({"resource": {"kind": "Bucket", "name": "b"}})),
            ]}}, {"host": "c.d"}],
        }});
        let mut object = old.clone();
        to_stored(&mut object);
        assert_eq!(object, new);
        from_stored(&mut object);
        assert_eq!(object, old);
    }
}
