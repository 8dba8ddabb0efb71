//! The manifests of a new bundle: read as `sampan dev` reads them, but with variables, and as Helm and kustomize print
//! them.

use std::collections::BTreeSet;

use sampan_api::scheme;
use sampan_bundle::{Hook, Substitution};
use sampan_manifests::{Loaded, Location, Manifest};
use sampan_util::json::text;
use serde_json::{Value, json};

use super::print_notice;
use sampan_base::error::CommandError;
use sampan_config::args::MakeArgs;
use sampan_dev::sources::{Content, Sources};

/// The namespaces that every cluster has.
const BUILT_IN: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

/// Builds and reads all paths. Also returns when the bundle's variables are replaced.
pub(super) fn read(args: &MakeArgs) -> Result<(Content, Substitution), CommandError> {
    let mut substitution = Substitution::Never;
    let content = Sources::read_once(args.paths.clone(), &mut |loaded| {
        drop_hooks(loaded);
        substitution = check_variables(loaded);
        if let Some(namespace) = &args.namespace {
            set_namespace(&mut loaded.manifests, namespace);
        }
        if args.version.is_some() || args.namespace.is_some() {
            add_namespaces(&mut loaded.manifests);
        }
    })?;
    Ok((content, substitution))
}

/// Names what sites cannot do for each of Helm's hooks, and leaves out those that would never run.
fn drop_hooks(loaded: &mut Loaded) {
    let Loaded { manifests, errors, .. } = loaded;
    manifests.retain(|Manifest { location, object }| {
        let Some(mut hook) = Hook::of(object) else { return true };
        if sampan_manifests::holds_data(object) && !hook.policies.is_empty() {
            hook.unsupported.push("a deletion policy for data without sampan.dev/prune: enabled".to_owned());
        }
        let is_kept = !hook.events.is_empty();
        let fate = if is_kept { "" } else { "; it is left out" };
        if !hook.unsupported.is_empty() {
            let what = hook.unsupported.join(", ");
            print_notice(&format!("{} is a Helm hook, and sites cannot honour {what}{fate}", location.what));
        }
        errors.retain(|error| is_kept || error.location != *location);
        is_kept
    });
}

/// Escapes what is no variable, and checks the objects with variables again, with the types that these will have. Returns
/// whether sites have anything to replace.
fn check_variables(loaded: &mut Loaded) -> Substitution {
    let mut substitution = Substitution::Never;
    let mut names = BTreeSet::new();
    for manifest in &mut loaded.manifests {
        if let Err(error) = sampan_bundle::escape_literals(&mut manifest.object) {
            loaded.errors.push(manifest.error(error.to_string()));
            continue;
        }
        let Some(usage) = sampan_bundle::inspect(&manifest.object) else { continue };
        substitution = Substitution::Always;
        loaded.errors.retain(|error| error.location != manifest.location);
        let mistakes = usage.malformed.into_iter().chain(usage.mistakes);
        loaded.errors.extend(mistakes.map(|what| manifest.error(what)));
        names.extend(usage.names);
    }
    if !names.is_empty() {
        print_notice(&format!(
            "the Release fills in these variables, and waits if one has neither a value nor a default: {}",
            Vec::from_iter(names).join(", ")
        ));
    }
    substitution
}

/// Puts the objects without a namespace into this one, as `helm install --namespace` does.
fn set_namespace(manifests: &mut [Manifest], namespace: &str) {
    let is_global = |one: &&Manifest| text(&one.object, "/spec/scope") == "Cluster";
    let definitions: Vec<Manifest> = manifests.iter().filter(is_global).cloned().collect();
    for manifest in manifests {
        let resource = scheme::by_api_version(text(&manifest.object, "/apiVersion"), manifest.kind());
        let is_namespaced = resource.is_none_or(|resource| resource.namespaced)
            && !definitions.iter().any(|definition| definition.defines(manifest));
        if is_namespaced
            && text(&manifest.object, "/metadata/namespace").is_empty()
            && let Some(Value::Object(metadata)) = manifest.object.get_mut("metadata")
        {
            metadata.insert("namespace".to_owned(), namespace.into());
        }
    }
}

/// Adds the namespaces that objects are in and that no manifest defines; `helm template` prints none. They are never
/// pruned, because the site may have objects of its own there.
fn add_namespaces(manifests: &mut Vec<Manifest>) {
    let defined = manifests.iter().filter(|one| one.kind() == "Namespace");
    let known: BTreeSet<&str> =
        defined.map(|one| text(&one.object, "/metadata/name")).chain(BUILT_IN).chain([""]).collect();
    let used = manifests.iter().map(|one| text(&one.object, "/metadata/namespace"));
    let missing: BTreeSet<String> = used.filter(|name| !known.contains(name)).map(str::to_owned).collect();
    for name in missing {
        let metadata = json!({"name": name, "annotations": {"helm.sh/resource-policy": "keep"}});
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        manifests.push(Manifest { location: Location::default(), object });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Loaded {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        sampan_manifests::load(&[file.path().to_owned()])
    }

    #[test]
    fn a_chart_loses_its_tests_and_gets_its_namespace() {
        let mut loaded = load(
            "---\n# Source: a.yaml\n---\n\
             {apiVersion: v1, kind: Pod, metadata: {name: test, annotations: {helm.sh/hook: test}}, odd: 1}\n---\n\
             {apiVersion: v1, kind: Pod, metadata: {name: wipe, annotations: {helm.sh/hook: pre-delete}}}\n---\n\
             {apiVersion: v1, kind: Pod, metadata: {name: init, annotations: {helm.sh/hook: 'test, post-install'}}}\n---\n\
             {apiVersion: v1, kind: Secret, metadata: {name: own, namespace: kube-system}}\n---\n\
             {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: role}}\n",
        );
        drop_hooks(&mut loaded);
        set_namespace(&mut loaded.manifests, "shop");
        add_namespaces(&mut loaded.manifests);
        let objects = loaded.manifests.iter().map(|one| &one.object);
        let names: Vec<_> =
            objects.map(|one| (text(one, "/metadata/namespace"), text(one, "/metadata/name"))).collect();
        assert_eq!(names, [("shop", "init"), ("kube-system", "own"), ("", "role"), ("", "shop")]);
        assert!(loaded.errors.is_empty(), "{:?}", loaded.errors);
    }

    #[test]
    fn variables_are_checked_with_their_types_and_an_unclear_one_is_refused() {
        let deployment = |spec: &str| {
            format!("apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: a}}\nspec:\n  {spec}\n")
        };
        let map = |text: &str| {
            format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: a}}\ndata:\n  run: {text}\n")
        };
        for (text, expected, errors) in [
            (deployment("replicas: 1"), Substitution::Never, 0),
            (deployment("replicas: ${N}"), Substitution::Always, 0),
            (deployment("replicas: ${N}\n  odd: 1"), Substitution::Always, 1),
            (map("echo ${list[0]}"), Substitution::Always, 0),
            (map("${SITE"), Substitution::Always, 1),
            (map("echo ${KEEP:-3}"), Substitution::Never, 1),
        ] {
            let mut loaded = load(&text);
            let substitution = check_variables(&mut loaded);
            assert_eq!((substitution, loaded.errors.len()), (expected, errors), "{text}");
        }
    }
}
