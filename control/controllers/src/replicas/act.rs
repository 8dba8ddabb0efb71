//! Carries out a plan for a set: pods are adopted and released, made and deleted.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use kube::api::ObjectMeta;
use sampan_client::{CachedPod, WriteRevision};

use super::Replicated;
use super::plan::Plan;
use super::status::Outcome;
use crate::ControllerError;
use crate::ownership::{adopt, controller_reference, may_adopt, release};
use crate::pod_control::{PodChanges, PodControl};

/// What was done.
pub(super) struct ActResult {
    /// The changes of pods.
    pub(super) changed: PodChanges,
    /// The result, for the status.
    pub(super) outcome: Outcome,
    /// Why to try again.
    pub(super) error: Option<ControllerError>,
}

impl<K: Replicated> PodControl<'_, K> {
    /// Carries out the plan as far as the API lets it. `current` says whether there was a decision
    /// about making and deleting at all.
    pub(super) async fn act(
        &self,
        plan: &Plan,
        template: Option<&PodTemplateSpec>,
        current: bool,
    ) -> ActResult {
        let mut done = ActResult { changed: PodChanges::default(), outcome: Outcome::NotTried, error: None };
        if let Err(error) = self.claim(plan, &mut done.changed).await {
            done.error = Some(error);
            return done;
        }
        if !current {
            return done;
        }
        done.outcome = Outcome::Done;
        if let Some(template) = template.filter(|_| plan.create > 0) {
            let pod = Arc::new(new_pod(self.owner, template));
            done.add(self.create(plan.create, |_| pod.clone()).await);
        }
        if !plan.delete.is_empty() {
            done.add(self.delete(&plan.delete).await);
        }
        done
    }

    async fn claim(&self, plan: &Plan, changed: &mut PodChanges) -> Result<(), ControllerError> {
        let mut note = |pod: Option<CachedPod>| {
            changed.written = pod.as_ref().map(WriteRevision::of).or(changed.written)
        };
        for pod in &plan.release {
            let uid = self.owner.meta().uid.as_deref().unwrap_or_default();
            note(release(self.client, uid, pod.as_ref()).await?);
        }
        if !plan.adopt.is_empty() && may_adopt(self.client, self.owner).await? {
            let owner = controller_reference(self.owner);
            for pod in &plan.adopt {
                note(adopt(self.client, &owner, pod.as_ref()).await?);
            }
        }
        Ok(())
    }
}

impl ActResult {
    fn add(&mut self, changed: PodChanges) {
        self.changed.written = changed.written.or(self.changed.written);
        self.changed.deleted.extend(changed.deleted);
        self.changed.is_unsure |= changed.is_unsure;
        if let Some(refused) = changed.refused {
            self.outcome = Outcome::Failed { reason: refused.reason, message: refused.message };
            self.error = Some(refused.error);
        }
    }
}

/// A pod of a set, as it is sent to the API.
pub(crate) fn new_pod<K: Replicated>(set: &K, template: &PodTemplateSpec) -> Pod {
    let meta = template.metadata.clone().unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", set.meta().name.as_deref().unwrap_or_default())),
            labels: meta.labels,
            annotations: meta.annotations,
            finalizers: meta.finalizers,
            owner_references: Some(vec![controller_reference(set)]),
            ..Default::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}
