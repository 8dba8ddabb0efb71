//! Passes the templates of a share through admission, by dry runs. A node has no webhooks, limit ranges or service
//! accounts to complete a pod with, and must not start one that the servers would refuse.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Api, PostParams};

use super::workload::{Share, Workload};
use crate::{daemon_set, job, stateful_set};

/// What the name of the volume with a pod's token begins with. Admission gives it a random end.
const TOKEN_VOLUME: &str = "kube-api-access-";
/// The end that it has in a template, so that equal templates have equal digests.
const TOKEN_VOLUME_END: &str = "local";

/// The dry runs for the shares of one workload.
pub(super) struct Admission<'a> {
    client: &'a kube::Client,
    namespace: &'a str,
    /// The templates so far, before and after. Most nodes get the same ones.
    done: Vec<(PodTemplateSpec, PodTemplateSpec)>,
}

impl<'a> Admission<'a> {
    pub(super) fn new(client: &'a kube::Client, namespace: &'a str) -> Self {
        Self { client, namespace, done: Vec::new() }
    }

    pub(super) async fn admit(&mut self, mut share: Share) -> Result<Share, kube::Error> {
        let generate_name = share.workload.metadata().name.as_ref().map(|name| format!("{name}-"));
        let dry_run = PostParams { dry_run: true, field_manager: None };
        if let Workload::CronJob(cron_job, _) = &mut share.workload
            && let Some(template) = cron_job.spec.as_mut().map(|spec| &mut spec.job_template)
        {
            // A Job gets its defaults only when it is created.
            let metadata = ObjectMeta {
                generate_name: generate_name.clone(),
                ..template.metadata.clone().unwrap_or_default()
            };
            let metadata = ObjectMeta { name: None, namespace: None, ..metadata };
            let sample = Job { metadata, spec: template.spec.take(), status: None };
            let admitted =
                Api::<Job>::namespaced(self.client.clone(), self.namespace).create(&dry_run, &sample).await?;
            template.spec = admitted.spec.map(job::alone::portable_spec);
        }
        let plain = share.workload.clone();
        for template in share.workload.templates_mut() {
            if let Some((_, admitted)) = self.done.iter().find(|(before, _)| before == template) {
                template.clone_from(admitted);
                continue;
            }
            let mut sample = sample(&plain, template);
            (sample.metadata.name, sample.metadata.generate_name) = (None, generate_name.clone());
            let pod =
                Api::<Pod>::namespaced(self.client.clone(), self.namespace).create(&dry_run, &sample).await?;
            let admitted = template_of(pod);
            self.done.push((std::mem::replace(template, admitted.clone()), admitted));
        }
        Ok(share)
    }
}

/// A pod that is valid with a template. The controllers' functions set its identity again in each real pod.
fn sample(workload: &Workload, template: &PodTemplateSpec) -> Pod {
    let ObjectMeta { labels, annotations, finalizers, .. } = template.metadata.clone().unwrap_or_default();
    let metadata = ObjectMeta { labels, annotations, finalizers, ..ObjectMeta::default() };
    let plain = Pod { metadata, spec: template.spec.clone(), status: None };
    let mut pod = match workload {
        Workload::StatefulSet(share) => stateful_set::alone::pod(&share.set, template, 0),
        Workload::DaemonSet(share) => daemon_set::alone::plain_pod(&share.set, template).unwrap_or(plain),
        _ => plain,
    };
    pod.metadata.owner_references = None;
    // The node may be one that the template is no longer meant for, and the real pod is bound in any case.
    pod.spec.get_or_insert_default().node_name = None;
    pod
}

fn template_of(pod: Pod) -> PodTemplateSpec {
    let ObjectMeta { labels, annotations, finalizers, .. } = pod.metadata;
    let mut spec = pod.spec.unwrap_or_default();
    rename_token_volume(&mut spec);
    let metadata = ObjectMeta { labels, annotations, finalizers, ..ObjectMeta::default() };
    PodTemplateSpec { metadata: Some(metadata), spec: Some(spec) }
}

fn rename_token_volume(spec: &mut PodSpec) {
    let mut volumes = spec.volumes.iter_mut().flatten();
    let Some(volume) = volumes.find(|volume| volume.name.starts_with(TOKEN_VOLUME)) else { return };
    let fixed = format!("{TOKEN_VOLUME}{TOKEN_VOLUME_END}");
    let random = std::mem::replace(&mut volume.name, fixed.clone());
    let containers = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
    for mount in containers.flat_map(|container| container.volume_mounts.iter_mut().flatten()) {
        if mount.name == random {
            mount.name.clone_from(&fixed);
        }
    }
}
