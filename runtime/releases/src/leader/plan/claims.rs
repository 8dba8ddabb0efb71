//! The claims of a release: which they are, and which of them an update leaves behind.

use sampan_api::phases::ReleaseReason;
use serde_json::Value;

use super::turn::{Flow, Turn};
use crate::model::package::Rendering;
use crate::model::state::Revision;
use crate::model::workloads::{items, namespace_of, pod_specs, text};

/// A claim by its namespace and name.
pub(crate) type ClaimName<'a> = (&'a str, &'a str);

pub(crate) fn name_of(claim: &Value) -> ClaimName<'_> {
    (namespace_of(claim), text(claim, "/metadata/name"))
}

/// The ordinal of a claim among those of a StatefulSet.
pub(crate) fn ordinal(object: &Value, claim: &str) -> Option<u64> {
    let set = text(object, "/metadata/name");
    let of_template = |template: &Value| {
        claim.strip_prefix(&format!("{}-{set}-", text(template, "/metadata/name")))?.parse().ok()
    };
    items(object, "/spec/volumeClaimTemplates").iter().find_map(of_template)
}

/// Whether an object is this claim, or a StatefulSet that has it.
pub(crate) fn has_claim(object: &Value, (namespace, claim): ClaimName<'_>) -> bool {
    let is_claim =
        (text(object, "/kind"), text(object, "/metadata/name")) == ("PersistentVolumeClaim", claim);
    namespace_of(object) == namespace && (is_claim || ordinal(object, claim).is_some())
}

/// Whether the pods of an object name this claim among their volumes.
pub(crate) fn mounts(object: &Value, (namespace, claim): ClaimName<'_>) -> bool {
    let mut specs = Vec::new();
    pod_specs(object, &mut specs);
    let mut volumes = specs.into_iter().flat_map(|spec| items(spec, "/volumes"));
    namespace_of(object) == namespace
        && volumes.any(|volume| text(volume, "/persistentVolumeClaim/claimName") == claim)
}

/// Whether a claim belongs to a StatefulSet's pod that its manifest does not ask for.
fn is_surplus(set: &Value, claim: &str) -> bool {
    let number = |pointer: &str| set.pointer(pointer).and_then(Value::as_u64);
    let replicas = number("/spec/replicas").unwrap_or(1);
    let start = number("/spec/ordinals/start").unwrap_or_default();
    ordinal(set, claim).is_some_and(|ordinal| !(start..start.saturating_add(replicas)).contains(&ordinal))
}

impl Rendering {
    /// Whether it has or mounts a claim.
    pub(super) fn knows_claim(&self, claim: ClaimName<'_>) -> bool {
        self.objects.iter().chain(&self.hooks).any(|object| has_claim(object, claim) || mounts(object, claim))
    }

    /// The same without the claims of replicas that it does not have.
    fn uses_claim(&self, claim: ClaimName<'_>) -> bool {
        let mut objects = self.objects.iter().chain(&self.hooks);
        objects
            .any(|object| mounts(object, claim) || (has_claim(object, claim) && !is_surplus(object, claim.1)))
    }
}

/// Tells the user of each claim that exists although only the version `from` has used it.
pub(super) fn name_left(turn: &mut Turn<'_>, about: &Revision, from: &Rendering, to: &Rendering) -> Flow<()> {
    if from.objects.is_empty() && from.hooks.is_empty() {
        return Ok(());
    }
    for claim in turn.claims()?.iter().map(name_of) {
        if from.uses_claim(claim) && !to.uses_claim(claim) {
            let (namespace, name) = claim;
            let message = format!(
                "The claim {namespace}/{name} is kept with its data, although the running version does not use it"
            );
            turn.remark(about, ReleaseReason::ClaimKept, message);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stateful_set_knows_the_claims_of_all_ordinals_and_uses_those_of_its_replicas() {
        let spec = json!({"replicas": 2, "volumeClaimTemplates": [{"metadata": {"name": "d"}}]});
        let mut rendering = Rendering::default();
        rendering.objects.push(json!({"kind": "StatefulSet", "metadata": {"name": "db"}, "spec": spec}));
        for (claim, expected) in
            [("d-db-1", (true, true)), ("d-db-2", (true, false)), ("d-db-old-0", (false, false))]
        {
            let claim = ("default", claim);
            assert_eq!((rendering.knows_claim(claim), rendering.uses_claim(claim)), expected, "{claim:?}");
        }
        assert!(!rendering.knows_claim(("other", "d-db-1")));
    }
}
