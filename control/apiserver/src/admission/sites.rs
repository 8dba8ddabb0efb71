//! Sites: their labels are valid, a pod is given only to a node where it may run, and a site's node writes nothing into the
//! namespaces of others.

use async_trait::async_trait;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::sites::{self, Selection, check_placement};
use sampan_api::status::Status;
use sampan_kinds::validation::view::{member, text};
use serde_json::Value;

use super::{Operation, Plugin, Review};
use crate::cacher::sites::{NAMESPACES, NODES, site_of};
use crate::objects::ObjectReader;

/// The namespaces that the whole cluster depends on.
const SYSTEM_NAMESPACES: [&str; 3] = ["kube-system", "kube-public", "kube-node-lease"];

pub(super) struct Sites(pub(super) ObjectReader);

impl Sites {
    /// The site of a Node or Namespace in the cache.
    fn site(&self, storage_prefix: &str, name: &str) -> Option<String> {
        let object = self.0.cacher(storage_prefix)?.get(name)?;
        site_of(&object).map(str::to_owned)
    }

    /// Why a pod with this spec may not run on a node. A node that has not registered yet may turn out to be the right one.
    fn refusal(&self, namespace: &str, node: &str, spec: &Value) -> Option<String> {
        let found = self.0.cacher(NODES)?.get(node)?;
        let bound = self.site(NAMESPACES, namespace);
        let why = check_placement(bound.as_deref(), site_of(&found), &Selection::of(spec)).err()?;
        Some(format!("the pod cannot run on the node {node:?}: {why}"))
    }

    async fn check_pod(&self, review: &Review<'_>, node: &str, spec: &Value) -> Result<(), Status> {
        if self.refusal(review.namespace, node, spec).is_none() {
            return Ok(());
        }
        // The labels may have been changed a moment ago, through another server.
        self.0.wait_current().await?;
        self.refusal(review.namespace, node, spec).map_or(Ok(()), |why| Err(review.forbid(&why)))
    }

    async fn check_binding(&self, review: &Review<'_>, binding: &Value) -> Result<(), Status> {
        let node = text(member(binding, "target"), "name");
        if self.site(NODES, node).is_none() && self.site(NAMESPACES, review.namespace).is_none() {
            return Ok(());
        }
        match self.0.core("pods", review.namespace, review.name).await? {
            Some(pod) => self.check_pod(review, node, member(&pod, "spec")).await,
            None => Ok(()),
        }
    }

    /// A static pod runs wherever its file is, so its mirror is refused only in the namespace of another site. In an unbound
    /// one, a site's node must not take the names of other pods, such as those of a StatefulSet.
    async fn check_mirror(&self, review: &Review<'_>, node: &str, name: &str) -> Result<(), Status> {
        if let Some(bound) = self.site(NAMESPACES, review.namespace) {
            if self.site(NODES, node).as_ref() == Some(&bound) {
                return Ok(());
            }
            return Err(review.forbid(&sites::Misplaced::OutsideSite(&bound).to_string()));
        }
        let suffix = format!("-{node}");
        if name.ends_with(&suffix) || self.0.access(node).await?.scope.is_none() {
            return Ok(());
        }
        Err(review
            .forbid(&format!("outside its site's namespaces, a mirror pod's name must end with {suffix:?}")))
    }

    /// A site's node records events in the namespaces that it sees, and those about itself in `default`.
    async fn check_event(&self, review: &Review<'_>, node: &str) -> Result<(), Status> {
        let Some(scope) = self.0.access(node).await?.scope else { return Ok(()) };
        if !matches!(review.namespace, "default" | "kube-system") && !scope.sees_namespace(review.namespace) {
            return Err(
                review.forbid(&format!("the site of the node {node:?} has nothing in this namespace"))
            );
        }
        if review.old.is_some_and(|old| text(member(old, "source"), "host") != node) {
            return Err(review.forbid(&format!("the node {node:?} can only change its own events")));
        }
        Ok(())
    }
}

fn creates_pod(review: &Review<'_>) -> bool {
    review.is_core("pods") && review.operation == Operation::Create
}

#[async_trait]
impl Plugin for Sites {
    /// Removes the labels of a mirror pod outside its site's namespaces: a central Service would select it by them.
    async fn admit(&self, review: &Review<'_>, object: &mut Value) -> Result<(), Status> {
        let Some(node) = review.user.node_name().filter(|_| creates_pod(review)) else { return Ok(()) };
        let Some(scope) = self.0.access(node).await?.scope else { return Ok(()) };
        if !scope.owns(review.namespace) && meta::remove(object, "labels").is_some() {
            review
                .warnings
                .add("metadata.labels: a mirror pod outside its site's namespaces has no labels".to_owned());
        }
        Ok(())
    }

    async fn validate(&self, review: &Review<'_>, object: Option<&Value>) -> Result<(), Status> {
        let Some(object) = object else { return Ok(()) };
        if review.resource.is_core("nodes") || review.resource.is_core("namespaces") {
            return check_label(review, object);
        }
        if review.resource.is_core("pods") && review.subresource == "binding" {
            return self.check_binding(review, object).await;
        }
        let (spec, writer) = (member(object, "spec"), review.user.node_name());
        match writer {
            Some(node) if creates_pod(review) => {
                self.check_mirror(review, node, ObjectMeta::of(object).name()).await
            }
            Some(node) if review.resource.plural == "events" => self.check_event(review, node).await,
            None if creates_pod(review) => self.check_pod(review, text(spec, "nodeName"), spec).await,
            _ => Ok(()),
        }
    }
}

/// Checks a new value of the site label of a Node or Namespace.
fn check_label(review: &Review<'_>, object: &Value) -> Result<(), Status> {
    let (meta, old) = (ObjectMeta::of(object), review.old.map(ObjectMeta::of));
    let old = old.and_then(|old| old.label(sites::LABEL));
    let Some(site) = meta.label(sites::LABEL).filter(|site| Some(*site) != old) else { return Ok(()) };
    let is_system = review.resource.is_core("namespaces") && SYSTEM_NAMESPACES.contains(&meta.name());
    let system = is_system.then(|| "this namespace belongs to the whole cluster".to_owned());
    let Some(why) = sites::invalid_name(site).or(system) else { return Ok(()) };
    let path = FieldPath::new("metadata").child("labels").key(sites::LABEL);
    Err(Status::invalid(review.resource, meta.name(), &[FieldError::invalid(&path, site, &why)]))
}
