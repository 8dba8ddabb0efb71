//! Jobs and cron jobs.

use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, ObjectMeta, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::cluster::{Cluster, cluster, until};

fn job(image: &str, more: Value) -> Value {
    let template = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": image}]}});
    let mut spec = json!({ "template": template });
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    json!({"metadata": {"name": "j"}, "spec": spec})
}

/// Waits as `kubectl wait` does.
async fn condition(cluster: &Cluster, kind: &str) -> Job {
    until(kind, async || {
        let job = cluster.api::<Job>().get_opt("j").await.unwrap()?;
        let conditions = job.status.as_ref()?.conditions.as_ref()?;
        conditions.iter().any(|one| one.type_ == kind && one.status == "True").then_some(job)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_runs_to_its_end_and_lets_its_pods_go() {
    let cluster = cluster().await;
    let indexed = json!({"completions": 5, "parallelism": 2, "completionMode": "Indexed"});
    cluster.create::<Job>(job("done", indexed)).await;
    let ended = condition(&cluster, "Complete").await;
    let status = ended.status.unwrap();
    assert_eq!((status.succeeded, status.completed_indexes.as_deref()), (Some(5), Some("0-4")));
    let pods = cluster.pods().await;
    assert_eq!(pods.len(), 5);
    assert!(pods.iter().all(|pod| pod.finalizers().is_empty() && pod.name_any().starts_with("j-")));
    cluster.api::<Job>().delete("j", &DeleteParams::background()).await.unwrap();
    cluster.pods_once(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_keeps_failing_is_given_up() {
    let cluster = cluster().await;
    cluster.create::<Job>(job("failing", json!({"backoffLimit": 0}))).await;
    let status = condition(&cluster, "Failed").await.status.unwrap();
    assert_eq!((status.failed, status.active), (Some(1), None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_outlive_a_deleted_job_only_if_asked() {
    let cluster = cluster().await;
    cluster.create::<Job>(job("serves", json!({"parallelism": 2}))).await;
    // The garbage collector knows the pods by then: those that it does not know are not freed but collected.
    until("pods that are ready", async || {
        cluster.api::<Job>().get("j").await.unwrap().status?.ready.filter(|ready| *ready == 2)
    })
    .await;
    let orphan = Some(kube::api::PropagationPolicy::Orphan);
    cluster
        .api::<Job>()
        .delete("j", &DeleteParams { propagation_policy: orphan, ..Default::default() })
        .await
        .unwrap();
    until("free pods", async || {
        let pods = cluster.pods().await;
        let free = |pod: &Pod| pod.finalizers().is_empty() && pod.owner_references().is_empty();
        (pods.len() == 2 && pods.iter().all(free)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cron_job_makes_up_for_the_last_time_that_it_missed() {
    let cluster = cluster().await;
    let template = job("done", json!({}))["spec"].clone();
    let spec = json!({"schedule": "0 0 1 1 *", "suspend": true, "jobTemplate": {"spec": template}});
    cluster.create::<CronJob>(json!({"metadata": {"name": "often"}, "spec": spec})).await;
    let patch = |patch: Value| Patch::Merge(patch);
    let api = cluster.api::<CronJob>();
    let long_ago = patch(json!({"status": {"lastScheduleTime": "2024-01-01T00:00:00Z"}}));
    api.patch_status("often", &PatchParams::default(), &long_ago).await.unwrap();
    api.patch("often", &PatchParams::default(), &patch(json!({"spec": {"suspend": false}}))).await.unwrap();
    until("its job to end", async || {
        let status = api.get("often").await.unwrap().status?;
        status.last_successful_time.filter(|_| status.active.is_none())
    })
    .await;
    assert_eq!(cluster.api::<Job>().list(&ListParams::default()).await.unwrap().items.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_counted_by_quotas_and_free_them_when_they_are_deleted() {
    let cluster = cluster().await;
    let hard = json!({"count/jobs.batch": "1"});
    cluster.create::<ResourceQuota>(json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).await;
    let used = async |count: &str| {
        until(&format!("{count} used"), async || {
            let status = cluster.api::<ResourceQuota>().get("q").await.unwrap().status?;
            (status.used?.get("count/jobs.batch")?.0 == count).then_some(())
        })
        .await;
    };
    used("0").await;
    cluster.create::<Job>(job("done", json!({}))).await;
    let second: Job = serde_json::from_value(job("done", json!({}))).unwrap();
    let second = Job { metadata: ObjectMeta { name: Some("k".into()), ..Default::default() }, ..second };
    let refused = cluster.api::<Job>().create(&PostParams::default(), &second).await.unwrap_err();
    assert!(refused.to_string().contains("exceeded quota: q"), "{refused}");
    cluster.api::<Job>().delete("j", &DeleteParams::background()).await.unwrap();
    used("0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_of_another_controller_keeps_the_finalizer_of_jobs() {
    let cluster = cluster().await;
    let owner =
        json!({"apiVersion": "a.example/v1", "kind": "Batch", "name": "b", "uid": "b", "controller": true});
    for (name, owners) in [("foreign", json!([owner])), ("orphan", json!([]))] {
        let metadata = json!({"name": name, "ownerReferences": owners, "finalizers": ["batch.kubernetes.io/job-tracking"]});
        cluster
            .create::<Pod>(
                json!({"metadata": metadata, "spec": {"containers": [{"name": "c", "image": "i"}]}}),
            )
            .await;
    }
    let is_free = async |name: &str| cluster.api::<Pod>().get(name).await.unwrap().finalizers().is_empty();
    until("a free orphan", async || is_free("orphan").await.then_some(())).await;
    assert!(!is_free("foreign").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_job_without_work_is_complete() {
    let cluster = cluster().await;
    cluster.create::<Job>(job("done", json!({"suspend": true, "completions": 0}))).await;
    condition(&cluster, "Complete").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cron_job_keeps_its_status_current_while_a_quota_refuses_its_jobs() {
    let cluster = cluster().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"count/jobs.batch": "0"}}});
    cluster.create::<ResourceQuota>(quota).await;
    until("a quota in force", async || cluster.api::<ResourceQuota>().get("q").await.unwrap().status?.used)
        .await;
    let spec = json!({"schedule": "0 0 1 1 *", "jobTemplate": {"spec": job("done", json!({}))["spec"]}});
    cluster.create::<CronJob>(json!({"metadata": {"name": "c"}, "spec": spec})).await;
    let api = cluster.api::<CronJob>();
    let stale = json!({"status": {"lastScheduleTime": "2024-01-01T00:00:00Z", "active": [{"name": "gone", "uid": "gone"}]}});
    api.patch_status("c", &PatchParams::default(), &Patch::Merge(stale)).await.unwrap();
    until("no active job", async || {
        api.get("c").await.unwrap().status.filter(|status| status.active.is_none())
    })
    .await;
}
