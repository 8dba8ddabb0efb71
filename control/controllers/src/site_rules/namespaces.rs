//! Each site that has a node has the namespace `site-NAME`. One that exists is bound to the site; none is ever deleted.

use std::future::Future;

use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::api::{Api, ObjectMeta, Patch, PatchParams, PostParams};
use sampan_api::sites;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{Change, ObjectKey, SharedInformers, WorkQueue};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::{has_moved, site_of};
use crate::{ControllerError, ignore_races, is_active};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Create,
    Bind,
}

/// What to do about the namespace of a site that has nodes. One that is bound to another site stays so.
fn plan(namespace: Option<&Namespace>) -> Option<Action> {
    match namespace {
        None => Some(Action::Create),
        Some(namespace) => (is_active(namespace) && site_of(namespace).is_none()).then_some(Action::Bind),
    }
}

/// Adds the controller's handlers; the future is the controller.
pub(crate) fn run(
    client: kube::Client,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let queue = WorkQueue::<String>::new();
    let sender = queue.clone();
    informers.on_change(move |change: &Change<Node>| {
        if let Some(site) = site_of(&**change.object()).filter(|_| has_moved(change)) {
            sender.add(site.to_owned());
        }
    });
    let sender = queue.clone();
    informers.on_change(move |change: &Change<Namespace>| {
        if let Some(site) = change.key().name.strip_prefix(sites::NAMESPACE_PREFIX) {
            sender.add(site.to_owned());
        }
    });
    let (nodes, namespaces) = (informers.reader::<Node>(), informers.reader::<Namespace>());
    async move {
        if !(nodes.synced().await && namespaces.synced().await) {
            return;
        }
        run_workers("site-namespace", queue, 1, shutdown, move |site: String| {
            let namespace = namespaces.get(&ObjectKey::new("", sites::namespace(&site)));
            let is_used = || !nodes.list_where(|node| site_of(node) == Some(site.as_str())).is_empty();
            let action =
                plan(namespace.as_deref()).filter(|_| sites::invalid_name(&site).is_none() && is_used());
            let api = Api::all(client.clone());
            async move {
                if let Some(action) = action {
                    act(action, &api, &site, namespace.as_deref()).await?;
                }
                Ok::<_, ControllerError>(Next::Wait)
            }
        })
        .await;
    }
}

async fn act(
    action: Action,
    api: &Api<Namespace>,
    site: &str,
    known: Option<&Namespace>,
) -> Result<(), ControllerError> {
    let name = sites::namespace(site);
    let result = match action {
        Action::Create => {
            let labels = Some([(sites::LABEL.to_owned(), site.to_owned())].into());
            let metadata = ObjectMeta { name: Some(name.clone()), labels, ..ObjectMeta::default() };
            api.create(&PostParams::default(), &Namespace { metadata, ..Namespace::default() }).await
        }
        Action::Bind => {
            let version = known.and_then(|known| known.metadata.resource_version.as_ref());
            let patch = json!({"metadata": {"resourceVersion": version, "labels": {sites::LABEL: site}}});
            api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await
        }
    };
    ignore_races(result).map_err(ControllerError::api(format!("binding the namespace {name} to its site")))
}
