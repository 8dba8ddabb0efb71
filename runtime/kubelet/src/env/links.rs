//! Which variables of Services a container can do without.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Container;

/// The names of the variables in `env` that are there only because a Service exists, the least used first. Programs need
/// those of the API server, and the ones that their pod names.
#[must_use]
pub fn optional(
    container: &Container,
    services: &[(String, String)],
    env: &[(String, String)],
) -> Vec<String> {
    let named: BTreeSet<&str> =
        container.env.iter().flatten().map(|variable| variable.name.as_str()).collect();
    let present: BTreeSet<&(String, String)> = env.iter().collect();
    let unchanged = services.iter().filter(|variable| present.contains(variable)).map(|(name, _)| name);
    let is_of_api_server =
        |name: &str| name.starts_with("KUBERNETES_SERVICE_") || name.starts_with("KUBERNETES_PORT");
    let mut names: Vec<String> =
        unchanged.filter(|name| !named.contains(name.as_str()) && !is_of_api_server(name)).cloned().collect();
    // The others imitate Docker's links, which hardly any program reads.
    names.sort_by_key(|name| name.contains("_SERVICE_HOST") || name.contains("_SERVICE_PORT"));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_api_server_and_what_the_pod_sets_are_not_optional() {
        let names = [
            "A_SERVICE_HOST",
            "A_PORT",
            "B_SERVICE_HOST",
            "B_PORT",
            "B_PORT_80_TCP",
            "KUBERNETES_SERVICE_HOST",
        ];
        let services = names.map(|name| (name.to_owned(), "link".to_owned()));
        let mut env = services.clone();
        env[3].1 = "from a ConfigMap".into();
        let container =
            serde_json::json!({ "name": "c", "env": [{ "name": "B_SERVICE_HOST", "value": "link" }] });
        let optional = optional(&serde_json::from_value(container).unwrap(), &services, &env);
        assert_eq!(optional, ["A_PORT", "B_PORT_80_TCP", "A_SERVICE_HOST"]);
    }
}
