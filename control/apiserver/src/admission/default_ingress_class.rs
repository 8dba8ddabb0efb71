//! DefaultIngressClass: ingresses that name no class get the default one, where there is one. Clients
//! that create an ingress for this cluster's nodes are warned about annotations without effect.

use async_trait::async_trait;
use sampan_api::ingress::{CLASS_ANNOTATION, CLASSES, Class, Effect, effect, is_served};
use sampan_api::status::Status;
use serde_json::Value;

use super::default_storage_class::newest;
use super::{Operation, Plugin, Review};
use crate::objects::ObjectReader;
use sampan_kinds::validation::view::{list, map, member, opt_text, part, set, walk};

pub(super) struct DefaultIngressClass {
    objects: ObjectReader,
}

impl DefaultIngressClass {
    pub(super) fn new(objects: ObjectReader) -> Self {
        Self { objects }
    }
}

#[async_trait]
impl Plugin for DefaultIngressClass {
    async fn admit(&self, review: &Review<'_>, ingress: &mut Value) -> Result<(), Status> {
        if review.resource.plural != "ingresses"
            || !review.subresource.is_empty()
            || review.operation == Operation::Delete
        {
            return Ok(());
        }
        let classes = self.objects.in_namespace(CLASSES, "");
        let is_named = part(member(ingress, "spec"), "ingressClassName").is_some()
            || part(walk(ingress, &["metadata", "annotations"]), CLASS_ANNOTATION).is_some();
        if review.operation == Operation::Create && !is_named {
            let default = newest(classes.iter().filter(|class| Class::of(class).is_default));
            if let Some(name) = default {
                set(ingress, &["spec", "ingressClassName"], name.into());
            }
        }
        let classes: Vec<Class> = classes.iter().map(Class::of).collect();
        warnings(ingress, review.old, &classes).into_iter().for_each(|text| review.warnings.add(text));
        Ok(())
    }
}

/// The warnings about an ingress that the nodes serve: new and changed annotations, and backends that are no
/// services.
fn warnings(ingress: &Value, old: Option<&Value>, classes: &[Class]) -> Vec<String> {
    let annotations = |of| map(member(of, "metadata"), "annotations");
    let class = opt_text(member(ingress, "spec"), "ingressClassName")
        .or_else(|| annotations(ingress).get(CLASS_ANNOTATION).and_then(Value::as_str));
    if !is_served(class, classes) {
        return Vec::new();
    }
    let is_new =
        |(name, value): &(&String, &Value)| old.is_none_or(|old| annotations(old).get(*name) != Some(*value));
    let text = |(name, value): (&String, &Value)| match effect(name, value.as_str().unwrap_or_default()) {
        Effect::Acts | Effect::Needless => None,
        Effect::Closes => Some(format!(
            "metadata.annotations[{name}]: is not supported; requests are refused while this annotation is set"
        )),
        Effect::Ignored => Some(format!("metadata.annotations[{name}]: has no effect")),
    };
    let mut out: Vec<String> = annotations(ingress).iter().filter(is_new).filter_map(text).collect();
    if has_objects(member(ingress, "spec")) && !old.is_some_and(|old| has_objects(member(old, "spec"))) {
        out.push("spec: `resource` backends are not supported and respond with 503; only service backends are supported".to_owned());
    }
    out
}

/// Whether a backend is another object than a service.
fn has_objects(spec: &Value) -> bool {
    let paths = list(spec, "rules").iter().flat_map(|rule| list(member(rule, "http"), "paths"));
    let mut backends = paths.map(|path| member(path, "backend")).chain(part(spec, "defaultBackend"));
    backends.any(|backend| part(backend, "resource").is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn annotations_that_do_nothing_are_named_once() {
        let ingress = |class: &str, names: &[&str]| {
            let annotations: Value = names
                .iter()
                .map(|name| (format!("nginx.ingress.kubernetes.io/{name}"), json!("x")))
                .collect();
            json!({"metadata": {"annotations": annotations}, "spec": {"ingressClassName": class}})
        };
        let names = ["auth-url", "rewrite-target", "server-snippet"];
        let new = ingress("sampan", &names);
        let prefix = "metadata.annotations[nginx.ingress.kubernetes.io/";
        assert_eq!(
            warnings(&new, None, &[]),
            [
                format!(
                    "{prefix}auth-url]: is not supported; requests are refused while this annotation is set"
                ),
                format!("{prefix}server-snippet]: has no effect"),
            ]
        );
        assert_eq!(warnings(&new, Some(&ingress("sampan", &["auth-url"])), &[]).len(), 1);
        assert!(warnings(&ingress("nginx", &names), None, &[]).is_empty());
    }
}
