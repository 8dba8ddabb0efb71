//! Carries out a plan for a stateful set.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetStatus};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{Api, Patch, PatchParams, PostParams};
use sampan_client::{CachedPod, EventType, ObjectKey, WriteRevision};
use serde_json::{Value, json};

use super::Controller;
use super::claims::Change;
use super::identity::labels;
use super::plan::Plan;
use crate::pod_control::{Owner, PodControl};
use crate::{ControllerError, api_message, pods};

impl Owner for StatefulSet {
    fn created(&self, pod: &str) -> String {
        format!("create Pod {pod} in StatefulSet {} successful", name(self))
    }

    fn deleted(&self, pod: &str) -> String {
        format!("delete Pod {pod} in StatefulSet {} successful", name(self))
    }

    fn not_created(&self, pod: &str, why: &str) -> String {
        format!("create Pod {pod} in StatefulSet {} failed error: {why}", name(self))
    }

    fn not_deleted(&self, pod: &str, why: &str) -> String {
        format!("delete Pod {pod} in StatefulSet {} failed error: {why}", name(self))
    }
}

fn name(set: &StatefulSet) -> &str {
    set.metadata.name.as_deref().unwrap_or_default()
}

impl Controller {
    pub(super) async fn act(
        &self,
        key: &ObjectKey,
        set: &StatefulSet,
        plan: Plan,
    ) -> Result<(), ControllerError> {
        let control = PodControl { client: &self.client, recorder: &self.recorder, owner: set };
        for change in &plan.own {
            self.change_owners(key, change).await?;
        }
        for (ordinal, pod) in &plan.relabel {
            let patch = json!({"metadata": {"uid": pod.metadata.uid, "labels": labels(set, *ordinal)}});
            let api = Api::<CachedPod>::namespaced(self.client.clone(), &key.namespace);
            let name = ObjectKey::of(pod.as_ref()).name;
            if let Some(pod) =
                if_exists(api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await, &name)?
            {
                self.expectations.wrote_pod(key, &pod);
            }
        }
        for claim in &plan.claims {
            self.claim(key, &control, claim).await?;
        }
        let mut refused = None;
        if !plan.create.is_empty() {
            let placed = |pod: Pod| {
                let number = super::identity::ordinal(set, &pod.clone().into());
                match number.and_then(|number| self.stand_ins.holder(&set.metadata, number)) {
                    Some(node) => Arc::new(crate::placement::pinned(&pod, &node)),
                    None => Arc::new(pod),
                }
            };
            let pods: Vec<Arc<Pod>> = plan.create.into_iter().map(placed).collect();
            let changed =
                control.create(pods.len(), |number| pods.get(number).cloned().unwrap_or_default()).await;
            self.expectations.changed(key, &changed);
            refused = changed.refused;
        }
        if !plan.delete.is_empty() {
            record_ended(&control, &plan.delete);
            let changed = control.delete(&plan.delete).await;
            self.expectations.changed(key, &changed);
            refused = changed.refused.or(refused);
        }
        if set.status.as_ref() != Some(&plan.status) {
            self.write_status(key, set, &plan.status).await?;
        }
        refused.map_or(Ok(()), |refused| Err(refused.error))
    }

    async fn claim(
        &self,
        key: &ObjectKey,
        control: &PodControl<'_, StatefulSet>,
        claim: &PersistentVolumeClaim,
    ) -> Result<(), ControllerError> {
        let claim_name = claim.metadata.name.clone().unwrap_or_default();
        let api = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &key.namespace);
        match api.create(&PostParams::default(), claim).await {
            Ok(made) => {
                self.wrote_claim(key, &made);
                let text =
                    format!("create Claim {claim_name} in StatefulSet {} success", name(control.owner));
                control.event(EventType::Normal, "SuccessfulCreate", text);
                Ok(())
            }
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(()),
            Err(error) => {
                let set = name(control.owner);
                let text = format!(
                    "create Claim {claim_name} in StatefulSet {set} failed error: {}",
                    api_message(&error)
                );
                control.event(EventType::Warning, "FailedCreate", text);
                Err(ControllerError::api(format!("creating claim {claim_name}"))(error))
            }
        }
    }

    async fn change_owners(&self, key: &ObjectKey, change: &Change) -> Result<(), ControllerError> {
        let strike = |uid: &String| json!({"$patch": "delete", "uid": uid});
        let mut owners: Vec<Value> = change.remove.iter().map(strike).collect();
        owners.extend(change.add.iter().map(|owner| json!(owner)));
        let patch = json!({"metadata": {"uid": change.claim.metadata.uid, "ownerReferences": owners}});
        let name = ObjectKey::of(change.claim.as_ref()).name;
        let api = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &key.namespace);
        let changed = api.patch(&name, &PatchParams::default(), &Patch::Strategic(patch)).await;
        if let Some(claim) = if_exists(changed, &name)? {
            self.wrote_claim(key, &claim);
        }
        Ok(())
    }

    fn wrote_claim(&self, key: &ObjectKey, claim: &PersistentVolumeClaim) {
        self.written_claims.lock().insert(key.clone(), WriteRevision::of(claim));
    }

    pub(super) async fn write_status(
        &self,
        key: &ObjectKey,
        set: &StatefulSet,
        status: &StatefulSetStatus,
    ) -> Result<(), ControllerError> {
        let patch = json!({"metadata": {"uid": set.metadata.uid}, "status": to_patch(status)});
        let api = Api::<StatefulSet>::namespaced(self.client.clone(), &key.namespace);
        let written = api.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await;
        if let Some(set) = if_exists(written, &key.name)? {
            self.expectations.wrote_owner(&set);
        }
        Ok(())
    }
}

/// What a change was answered with; nothing where the object does not exist any more, or is another one by its name.
fn if_exists<K>(result: Result<K, kube::Error>, name: &str) -> Result<Option<K>, ControllerError> {
    match result {
        Ok(object) => Ok(Some(object)),
        Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(None),
        Err(error) => Err(ControllerError::api(format!("updating {name}"))(error)),
    }
}

/// Records events for pods that ended by themselves and are made anew.
fn record_ended(control: &PodControl<'_, StatefulSet>, pods: &[Arc<CachedPod>]) {
    for pod in pods {
        let (kind, reason, how) = match pods::phase(pod) {
            "Failed" => (EventType::Warning, "RecreatingFailedPod", "failed"),
            "Succeeded" => (EventType::Normal, "RecreatingTerminatedPod", "terminated"),
            _ => continue,
        };
        let (set, pod) = (ObjectKey::of(control.owner), ObjectKey::of(pod.as_ref()).name);
        control.event(kind, reason, format!("StatefulSet {set} is recreating {how} Pod {pod}"));
    }
}

/// A merge patch that writes a status whole: what is not set is taken away.
fn to_patch(status: &StatefulSetStatus) -> Value {
    json!({
        "availableReplicas": status.available_replicas,
        "collisionCount": status.collision_count,
        "conditions": status.conditions,
        "currentReplicas": status.current_replicas,
        "currentRevision": status.current_revision,
        "observedGeneration": status.observed_generation,
        "readyReplicas": status.ready_replicas,
        "replicas": status.replicas,
        "updateRevision": status.update_revision,
        "updatedReplicas": status.updated_replicas,
    })
}
