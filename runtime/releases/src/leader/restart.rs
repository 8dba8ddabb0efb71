//! What a server corrects in the statuses of Releases after a restart or a restore.
//!
//! After a kill or a restore, the database says that pods are ready which may not run any more. Their statuses stay as they
//! are, so that a server's restart takes no pod out of its Services. Instead each leader asks each node once, before it calls
//! a release ready.

use futures::future::{BoxFuture, FutureExt as _};
use kube::ResourceExt as _;
use kube::api::ListParams;
use sampan_rollout::node_call::BoxError;
use sampan_util::error::chain;

use crate::api::{self, Release};
use crate::model::state::Status;

/// Marks the running releases as not ready. A server calls it before it serves, if all servers have restarted.
pub fn doubt_all(client: kube::Client) -> BoxFuture<'static, ()> {
    async move {
        let Ok(releases) = api::releases(&client).list(&ListParams::default()).await else { return };
        for object in releases.iter().filter(|object| object.data.pointer("/spec/siteSelector").is_none()) {
            let mut doubt = |status: &mut Status, _| {
                if status.current.is_some() && status.unready.is_none() {
                    status.unready = Some("its nodes have not confirmed their pods yet".to_owned());
                }
                Vec::new()
            };
            let marked = match Release::open(&client, &object.name_any(), api::IfMissing::Fail).await {
                Ok(release) => release.update(&mut doubt).await.map(drop),
                Err(error) => Err(error),
            };
            if let Err(error) = marked {
                tracing::warn!(
                    release = object.name_any(),
                    why = chain(&error),
                    "failed to mark a release as unconfirmed"
                );
            }
        }
    }
    .boxed()
}

/// Keeps a restore of the database from counting against the probations of the running releases. `has_copies` is false on a
/// new machine.
///
/// # Errors
/// When a Release cannot be read or written.
pub fn suspend_probations(
    client: kube::Client,
    has_copies: bool,
) -> BoxFuture<'static, Result<(), BoxError>> {
    async move {
        for object in api::releases(&client).list(&ListParams::default()).await? {
            let mut suspend = |status: &mut Status, _| {
                status.suspend_probation(has_copies);
                Vec::new()
            };
            let release = Release::open(&client, &object.name_any(), api::IfMissing::Fail).await?;
            release.update(&mut suspend).await?;
        }
        Ok(())
    }
    .boxed()
}
