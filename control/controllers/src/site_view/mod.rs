//! Keeps a `Site` for each site: a summary for people, by which nothing decides.
//!
//! Flow: a change of an object → its site's name → the problems of the site's [`objects`] → [`summary`] (pure) →
//! a write, if the Site differs. Nothing is requested from nodes. Until the cluster has a site, nothing is watched that
//! other controllers do not watch anyway.

mod objects;
mod summary;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Secret, Service};
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, PostParams};
use kube::{Resource, ResourceExt as _};
use sampan_api::sites;
use sampan_client::shared::Watched;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{CachedPod, Change, Informer, ObjectKey, Reader, SharedInformers, WorkQueue};
use sampan_problems::Inspection;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::ControllerError;
use objects::Caches;
use summary::{Observed, summarize};

/// A site's changes within this time cause one write.
const DELAY: Duration = Duration::from_secs(1);
/// The longest wait for a time of day: the clock may be set meanwhile.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const WORKERS: usize = 2;

fn resource(kind: &str, plural: &str) -> ApiResource {
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk("sampan.dev", "v1", kind), plural)
}

/// The site that the label of a node or a namespace names.
fn site_of(object: &impl Resource) -> Option<&str> {
    sites::site_of(object.meta().labels.as_ref())
}

/// Queues the sites that changes concern.
#[derive(Clone)]
struct Triggers {
    queue: WorkQueue<String>,
    nodes: Reader<Node>,
    namespaces: Reader<Namespace>,
}

impl Triggers {
    fn labelled(&self, object: &impl Resource) {
        if let Some(site) = site_of(object) {
            self.queue.add_after(site.to_owned(), DELAY);
        }
    }

    fn in_namespace(&self, object: &impl Resource) {
        let key = ObjectKey::new("", object.meta().namespace.as_deref().unwrap_or_default());
        self.namespaces.get(&key).iter().for_each(|namespace| self.labelled(&**namespace));
    }

    /// Follows a kind that has the label. An object may move from one site to another.
    fn follow_labelled<K: Watched>(&self, informers: &mut SharedInformers) {
        let triggers = self.clone();
        informers.on_change(move |change: &Change<K>| {
            triggers.labelled(&**change.object());
            if let Change::Updated { old, .. } = change {
                triggers.labelled(&**old);
            }
        });
    }

    fn follow_namespaced<K: Watched>(&self, informers: &mut SharedInformers) -> Reader<K> {
        let triggers = self.clone();
        informers.on_change(move |change: &Change<K>| triggers.in_namespace(&**change.object()));
        informers.reader()
    }

    fn follow_volumes(&self, informers: &mut SharedInformers) -> Reader<PersistentVolume> {
        let triggers = self.clone();
        informers.on_change(move |change: &Change<PersistentVolume>| {
            let claim = sampan_volumes::volume::claim_ref(change.object());
            let key =
                ObjectKey::new("", claim.and_then(|claim| claim.namespace.as_deref()).unwrap_or_default());
            triggers.namespaces.get(&key).iter().for_each(|namespace| triggers.labelled(&**namespace));
        });
        informers.reader()
    }

    fn follow_pods(&self, informers: &mut SharedInformers) -> Reader<CachedPod> {
        let triggers = self.clone();
        informers.on_change(move |change: &Change<CachedPod>| {
            let name = change.object().spec.as_ref().and_then(|spec| spec.node_name.as_ref());
            let node = name.and_then(|name| triggers.nodes.get(&ObjectKey::new("", name)));
            node.iter().for_each(|node| triggers.labelled(&**node));
        });
        self.follow_namespaced(informers)
    }
}

/// Adds the controller's handlers; the future is the controller.
pub(crate) fn run(
    client: kube::Client,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static + use<> {
    let triggers =
        Triggers { queue: WorkQueue::new(), nodes: informers.reader(), namespaces: informers.reader() };
    triggers.follow_labelled::<Node>(informers);
    triggers.follow_labelled::<Namespace>(informers);
    let caches = Caches {
        client: client.clone(),
        deployments: triggers.follow_namespaced::<Deployment>(informers),
        stateful_sets: triggers.follow_namespaced::<StatefulSet>(informers),
        daemon_sets: triggers.follow_namespaced::<DaemonSet>(informers),
        pods: triggers.follow_pods(informers),
        cron_jobs: triggers.follow_namespaced::<CronJob>(informers),
        jobs: triggers.follow_namespaced::<Job>(informers),
        services: triggers.follow_namespaced::<Service>(informers),
        claims: triggers.follow_namespaced::<PersistentVolumeClaim>(informers),
        volumes: triggers.follow_volumes(informers),
    };
    let stop = shutdown.clone();
    let controller = async move {
        let api = Api::<DynamicObject>::all_with(client.clone(), &resource("Site", "sites"));
        // The last site may have gone while no controller ran.
        if api.list(&ListParams::default().limit(1)).await.is_ok_and(|sites| sites.items.is_empty()) {
            let first = triggers.queue.next().await;
            triggers.queue.done(&first);
            triggers.queue.add(first);
        }
        let sites = watch_sites(&api, &triggers, &stop);
        let certificates = watch_certificates(client.clone(), &triggers, &stop);
        let releases = watch_releases(client, &triggers, &stop);
        let Triggers { queue, nodes, namespaces } = triggers;
        let is_synced = nodes.synced().await && namespaces.synced().await && caches.synced().await;
        if !(is_synced && certificates.synced().await && sites.synced().await && releases.synced().await) {
            return;
        }
        let view = Arc::new(SiteView { api, sites, releases, certificates, nodes, namespaces, caches });
        run_workers("site-view", queue, WORKERS, stop, move |site: String| {
            let view = view.clone();
            async move { view.reconcile(&site).await }
        })
        .await;
    };
    async move {
        shutdown.run_until_cancelled(controller).await;
    }
}

fn watch_sites(
    api: &Api<DynamicObject>,
    triggers: &Triggers,
    stop: &CancellationToken,
) -> Reader<DynamicObject> {
    let mut informer = Informer::new(api.clone(), "").trim(|site| site.metadata.managed_fields = None);
    let queue = triggers.queue.clone();
    informer.on_change(move |change| queue.add_after(change.key().name, DELAY));
    let reader = informer.reader();
    sampan_util::spawn(informer.run(stop.clone()));
    reader
}

fn watch_releases(
    client: kube::Client,
    triggers: &Triggers,
    stop: &CancellationToken,
) -> Reader<DynamicObject> {
    let api = Api::<DynamicObject>::all_with(client, &resource("SiteRelease", "sitereleases"));
    let mut informer = Informer::new(api, "").trim(summary::trim_release);
    let triggers = triggers.clone();
    informer.on_change(move |change| {
        if !matches!(change, Change::Updated { old, new } if old.data == new.data) {
            triggers.in_namespace(&**change.object());
        }
    });
    let reader = informer.reader();
    sampan_util::spawn(informer.run(stop.clone()));
    reader
}

fn watch_certificates(client: kube::Client, triggers: &Triggers, stop: &CancellationToken) -> Reader<Secret> {
    let mut informer =
        Informer::<Secret>::new(Api::all(client), sampan_problems::TLS_SECRETS).trim(|secret| {
            secret.metadata.managed_fields = None;
            // The annotation of `kubectl apply` has the key too.
            secret.metadata.annotations = None;
            secret.data.iter_mut().for_each(|data| data.retain(|name, _| name == "tls.crt"));
        });
    let triggers = triggers.clone();
    informer.on_change(move |change| triggers.in_namespace(&**change.object()));
    let reader = informer.reader();
    sampan_util::spawn(informer.run(stop.clone()));
    reader
}

struct SiteView {
    api: Api<DynamicObject>,
    sites: Reader<DynamicObject>,
    releases: Reader<DynamicObject>,
    nodes: Reader<Node>,
    namespaces: Reader<Namespace>,
    certificates: Reader<Secret>,
    caches: Caches,
}

impl SiteView {
    async fn reconcile(&self, site: &str) -> Result<Next, ControllerError> {
        let failed = ControllerError::api(format!("updating the summary of site {site}"));
        match self.update(site).await {
            // The cache was behind.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(Next::After(DELAY)),
            // A label's value need not be a valid name. That lasts until the label changes.
            Err(kube::Error::Api(status)) if status.code == 422 => {
                tracing::warn!(site, why = status.message, "a site cannot be listed");
                Ok(Next::Wait)
            }
            result => result.map_err(failed),
        }
    }

    async fn update(&self, site: &str) -> Result<Next, kube::Error> {
        let nodes = self.nodes.list_where(|node| site_of(node) == Some(site));
        let namespaces = self.namespaces.list_where(|namespace| site_of(namespace) == Some(site));
        let held = self.sites.get(&ObjectKey::new("", site));
        if nodes.is_empty() && namespaces.is_empty() {
            if held.is_some_and(|held| held.metadata.deletion_timestamp.is_none()) {
                self.api.delete(site, &DeleteParams::default()).await?;
            }
            return Ok(Next::Wait);
        }
        let own_name = sites::namespace(site);
        let namespace = namespaces.iter().find(|namespace| namespace.name_any() == own_name).map(Arc::as_ref);
        let releases = self.releases.in_namespace(&own_name);
        let now = Timestamp::now();
        let mut inspection = Inspection::new(now);
        Box::pin(self.caches.inspect(&mut inspection, &nodes, &namespaces, &self.certificates)).await?;
        for release in &releases {
            let metadata = json!({"namespace": own_name, "name": release.name_any()});
            let status = release.data.get("status");
            inspection.add(&json!({"apiVersion": "sampan.dev/v1", "kind": "SiteRelease", "metadata": metadata, "status": status}));
        }
        let recheck = inspection
            .deadline()
            .map(|time| time.duration_since(now).unsigned_abs().min(CLOCK_CHECK_INTERVAL));
        let before = held.as_ref().and_then(|held| held.data.get("status")).unwrap_or(&Value::Null);
        let observed = Observed {
            nodes: &nodes,
            namespace,
            releases: &releases,
            problems: inspection.finish(),
            before,
            now,
        };
        let summary = summarize(&observed);
        let mut wanted =
            held.as_deref().cloned().unwrap_or_else(|| DynamicObject::new(site, &resource("Site", "sites")));
        wanted.metadata.labels = Some(summary.labels).filter(|labels| !labels.is_empty());
        wanted.data = json!({"status": summary.status});
        match &held {
            Some(held) if held.data == wanted.data && held.labels() == wanted.labels() => {}
            Some(_) => drop(self.api.replace(site, &PostParams::default(), &wanted).await?),
            None => drop(self.api.create(&PostParams::default(), &wanted).await?),
        }
        Ok(summary.valid_for.into_iter().chain(recheck).min().map_or(Next::Wait, Next::After))
    }
}
