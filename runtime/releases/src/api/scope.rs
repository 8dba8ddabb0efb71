//! What a SiteRelease does differently from a Release: it sees only its site's nodes, and puts
//! its objects into its site's namespace. Its applier refuses everything outside that namespace.

use std::collections::BTreeSet;

use http::Method;
use sampan_api::sites;
use serde_json::Value;

use crate::api::error::ReleaseError;
use crate::api::{Release, escape, optional};
use crate::model::package::Rendering;
use crate::model::workloads::{Bindings, describe, namespace_of, site_of, text};

/// The prefix of the labels that restrict the pods of a namespace.
const POD_SECURITY: &str = "pod-security.kubernetes.io/enforce";

impl Release {
    /// The nodes on which its pods may run.
    pub(crate) async fn nodes(&self) -> Result<Vec<Value>, ReleaseError> {
        let Some(site) = &self.site else { return self.list("/api/v1/nodes").await };
        let mut nodes = Vec::new();
        for name in &site.assignment().nodes {
            let node =
                self.applier.request(Method::GET, &format!("/api/v1/nodes/{}", escape(name)), None).await;
            nodes.extend(optional(node)?.filter(|node| site_of(node) == Some(site.name.as_str())));
        }
        Ok(nodes)
    }

    /// The sites to which the namespaces of these objects are bound, or will be once the objects are applied.
    pub(crate) async fn bindings(&self, objects: &[Value]) -> Result<Bindings, ReleaseError> {
        if let Some(site) = &self.site {
            return Ok(Bindings::from([(site.namespace.clone(), site.name.clone())]));
        }
        let (names, mut bindings) = (namespaces(objects), declared_bindings(objects));
        for name in names {
            let path = format!("/api/v1/namespaces/{}", escape(&name));
            let live = optional(self.applier.request(Method::GET, &path, None).await)?;
            if let Some(site) = live.as_ref().and_then(site_of) {
                bindings.entry(name).or_insert_with(|| site.to_owned());
            }
        }
        Ok(bindings)
    }

    /// Puts the objects of a SiteRelease into its namespace, gives them the generated values that the cluster has, and
    /// records the sites of their namespaces.
    pub(crate) async fn place(&self, mut rendering: Rendering) -> Result<Rendering, ReleaseError> {
        if let Some(site) = &self.site {
            relocate(&mut rendering, &site.namespace)?;
        }
        let is_input = |object: &Value| matches!(text(object, "/kind"), "Job" | "ConfigMap" | "Secret");
        rendering.job_inputs = sampan_manifests::random::without_generated(&rendering.objects, &is_input);
        let objects = rendering.objects.iter_mut().chain(&mut rendering.hooks).collect();
        rendering.ignored_edits =
            Box::pin(sampan_manifests::random::keep_present(&self.applier, objects)).await?;
        let of_hooks = self.bindings(&rendering.hooks).await?;
        let of_objects = self.bindings(&rendering.objects).await?;
        rendering.bindings = of_hooks.into_iter().chain(of_objects).collect();
        Ok(rendering)
    }
}

/// The namespaces of objects. The dry run reports those that cannot exist.
fn namespaces(objects: &[Value]) -> BTreeSet<String> {
    let is_valid = |name: &&str| sampan_api::names::is_dns1123_label(name).is_empty();
    objects.iter().map(namespace_of).filter(is_valid).map(str::to_owned).collect()
}

/// The bindings of the Namespaces among objects.
fn declared_bindings(objects: &[Value]) -> Bindings {
    let defined = objects.iter().filter(|object| is_core(object, "Namespace"));
    defined
        .filter_map(|one| Some((text(one, "/metadata/name").to_owned(), site_of(one)?.to_owned())))
        .collect()
}

fn is_core(object: &Value, kind: &str) -> bool {
    (text(object, "/apiVersion"), text(object, "/kind")) == ("v1", kind)
}

/// Moves the objects of the namespace `default` to `namespace`. That also takes the place of a bundle's only Namespace,
/// unless this restricts its pods. All other objects stay where they are, and the site's applier refuses them.
fn relocate(rendering: &mut Rendering, namespace: &str) -> Result<(), ReleaseError> {
    let defined: Vec<&Value> =
        rendering.objects.iter().filter(|object| is_core(object, "Namespace")).collect();
    let is_restricted =
        |one: &Value| one.pointer("/metadata/labels").is_some_and(|all| all.get(POD_SECURITY).is_some());
    let mut moved = vec![String::new(), "default".to_owned()];
    if let [only] = defined.as_slice()
        && !is_restricted(only)
    {
        moved.push(text(only, "/metadata/name").to_owned());
        rendering.objects.retain(|object| !is_core(object, "Namespace"));
    }
    let relocate = |reference: &mut Value| {
        if moved.iter().any(|name| name == text(reference, "/namespace"))
            && let Some(members) = reference.as_object_mut()
        {
            members.insert("namespace".to_owned(), namespace.into());
        }
    };
    for object in rendering.objects.iter_mut().chain(&mut rendering.hooks) {
        let is_variables = is_core(object, "ConfigMap") && text(object, "/metadata/name") == sites::VARIABLES;
        if is_variables || text(object, "/apiVersion").starts_with("sampan.dev/") {
            return Err(ReleaseError::ReservedObject { object: describe(object) });
        }
        object.get_mut("metadata").into_iter().for_each(relocate);
        if text(object, "/kind") == "RoleBinding" {
            let subjects = object.get_mut("subjects").and_then(Value::as_array_mut).into_iter().flatten();
            subjects.filter(|subject| text(subject, "/kind") == "ServiceAccount").for_each(relocate);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(kind: &str, name: &str, namespace: Option<&str>) -> Value {
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "namespace": namespace}})
    }

    fn relocated(objects: &[Value]) -> Result<Vec<Value>, ReleaseError> {
        let mut rendering = Rendering::default();
        rendering.objects = objects.to_vec();
        relocate(&mut rendering, "site-a").map(|()| rendering.objects)
    }

    #[test]
    fn only_the_bundles_own_namespace_becomes_the_sites() {
        let secrets =
            [None, Some("default"), Some("shop"), Some("kube-system")].map(|at| object("Secret", "s", at));
        let (shop, other) = (object("Namespace", "shop", None), object("Namespace", "other", None));
        let mut restricted = shop.clone();
        restricted["metadata"]["labels"] = json!({POD_SECURITY: "restricted"});
        for (namespaces, expected, kept) in [
            (vec![], "shop", 0),
            (vec![shop.clone()], "site-a", 0),
            (vec![shop, other], "shop", 2),
            (vec![restricted], "shop", 1),
        ] {
            let objects = relocated(&[secrets.to_vec(), namespaces].concat()).unwrap();
            let found = Vec::from_iter(objects.iter().map(|one| text(one, "/metadata/namespace")));
            assert_eq!(
                (&found[..4], found.len() - 4),
                (&["site-a", "site-a", expected, "kube-system"][..], kept)
            );
        }
    }

    #[test]
    fn a_release_reaches_central_nodes_and_the_sites_of_its_namespaces() {
        let mut bound = object("Namespace", "till", None);
        bound["metadata"]["labels"] = json!({sites::LABEL: "a"});
        let mut rendering = Rendering::default();
        rendering.objects =
            vec![bound, object("Secret", "s", Some("till")), object("Secret", "s", Some("a/b"))];
        assert_eq!(Vec::from_iter(namespaces(&rendering.objects)), ["default", "till"]);
        rendering.bindings = declared_bindings(&rendering.objects);
        let reaches = |site: &str| rendering.reaches(&json!({"metadata": {"labels": {sites::LABEL: site}}}));
        assert_eq!(["", "a", "b"].map(reaches), [true, true, false]);
    }

    #[test]
    fn a_binding_follows_its_service_account_and_the_variables_are_reserved() {
        let mut binding = object("RoleBinding", "b", None);
        binding["subjects"] = json!([{"kind": "ServiceAccount", "namespace": "default"}, {"kind": "User"}]);
        let subjects = json!([{"kind": "ServiceAccount", "namespace": "site-a"}, {"kind": "User"}]);
        assert_eq!(relocated(&[binding]).unwrap()[0]["subjects"], subjects);
        assert!(relocated(&[object("ConfigMap", "site", None)]).unwrap_err().is_permanent());
    }
}
