//! What users do to a Release through its status: they roll it back, and accept or remove the data that rollbacks have kept.

use std::path::Path;
use std::time::Duration;

use kube::ResourceExt as _;
use kube::api::{Api, DynamicObject, ListParams, Patch, PatchParams};
use sampan_api::sites;
use serde_json::{Value, json};

use super::release::{SITE_KIND, releases, resource, site_releases};
use crate::model::state::{ClaimDirectory, Status};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A leader takes up a request within this time, unless the site is offline or claims are being copied.
const USUAL_DELAY: Duration = Duration::from_secs(10);
const DELAYED: &str =
    "The rollback has not begun yet, as when a site is offline. It stays requested if you stop waiting.";

/// Why a request about a Release is not carried out.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The API has refused it, or cannot be reached.
    #[error(transparent)]
    Api(#[from] kube::Error),
    /// The status is of a later version of sampan, or was edited.
    #[error("the status cannot be read")]
    InvalidStatus(#[source] serde_json::Error),
    /// Each site has a trial and a probation of its own.
    #[error("it runs at sites; name one with --site")]
    NeedsSite,
    /// There is nothing to go back to, and no copy of the data.
    #[error(
        "no version is on trial or on probation; 'sampan bundle apply --allow-downgrade' installs an older one on the present data"
    )]
    NotRevocable,
    /// The leader has not begun the rollback; with the status' message.
    #[error("the rollback was refused: {0}")]
    Refused(String),
    /// The rollback is over, and a copy was missing or out of reach.
    #[error("the previous version is back, but without all of its data")]
    DataLeft,
    /// The rollback is over, with this shortfall.
    #[error("the previous version is back, but not ready: {0}")]
    NotReady(String),
}

/// A Release or a SiteRelease as it was read.
struct Subject {
    api: Api<DynamicObject>,
    object: DynamicObject,
    status: Status,
}

fn in_namespace(client: &kube::Client, namespace: Option<&str>) -> Api<DynamicObject> {
    match namespace {
        Some(_) => resource(client, ("sampan.dev", SITE_KIND, "sitereleases"), namespace),
        None => releases(client),
    }
}

impl Subject {
    fn of(client: &kube::Client, object: DynamicObject) -> Result<Self, RequestError> {
        let status = object.data.get("status").map(sampan_client::from_json).transpose();
        let status = status.map_err(RequestError::InvalidStatus)?.unwrap_or_default();
        Ok(Self { api: in_namespace(client, object.namespace().as_deref()), object, status })
    }

    async fn read(client: &kube::Client, name: &str, site: Option<&str>) -> Result<Self, RequestError> {
        Self::of(client, in_namespace(client, site.map(sites::namespace).as_deref()).get(name).await?)
    }

    /// All Releases and SiteReleases.
    async fn list(client: &kube::Client) -> Result<Vec<Self>, RequestError> {
        let mut all = releases(client).list(&ListParams::default()).await?.items;
        all.extend(site_releases(client).list(&ListParams::default()).await?);
        all.into_iter().map(|object| Self::of(client, object)).collect()
    }

    async fn patch(&self, patch: Value) -> Result<(), kube::Error> {
        let name = self.object.name_any();
        self.api.patch_status(&name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
    }

    /// Takes directories out of the list of kept data, and returns them.
    async fn forget(
        mut self,
        is_meant: &(dyn Fn(&ClaimDirectory) -> bool + Sync),
    ) -> Result<Vec<ClaimDirectory>, RequestError> {
        loop {
            let (meant, others): (Vec<_>, Vec<_>) =
                self.status.kept_data.iter().partition(|kept| is_meant(&kept.directory));
            if meant.is_empty() {
                return Ok(Vec::new());
            }
            let rest = Some(others).filter(|others| !others.is_empty());
            // A rollback may add an entry meanwhile, which the user has not seen.
            let metadata = json!({"resourceVersion": self.object.resource_version()});
            match self.patch(json!({"metadata": metadata, "status": {"keptData": rest}})).await {
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                result => {
                    result?;
                    return Ok(meant.into_iter().map(|kept| kept.directory.clone()).collect());
                }
            }
            self = Self::of(&self.api.clone().into_client(), self.api.get(&self.object.name_any()).await?)?;
        }
    }
}

/// Rolls back the version that is on trial or on probation, with its data, and waits for the previous one. `report` gets a
/// sentence for each step and each remark.
///
/// # Errors
/// See [`RequestError`].
pub async fn roll_back(
    client: &kube::Client,
    name: &str,
    site: Option<&str>,
    report: &mut dyn FnMut(&str),
) -> Result<(), RequestError> {
    let subject = Subject::read(client, name, site).await?;
    if subject.object.data.pointer("/spec/siteSelector").is_some() {
        return Err(RequestError::NeedsSite);
    }
    let (from, to) = subject.status.revocable().ok_or(RequestError::NotRevocable)?;
    subject.patch(json!({"status": {"rollbackRequest": from.bundle.digest}})).await?;
    let restored = &to.bundle.version;
    report(&if from.bundle.digest == to.bundle.digest {
        format!(
            "Rolling back the changed variables of version {restored}; run the command again for the version itself."
        )
    } else {
        format!("Rolling back version {} to version {restored}.", from.bundle.version)
    });

    let asked = tokio::time::Instant::now();
    let mut last = String::new();
    let status = loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = Subject::read(client, name, site).await?.status;
        let next = status.next.as_ref().filter(|next| next.revision.is_same(from));
        if status.rollback_request.is_none() && next.is_none() {
            break status;
        }
        let state = match next {
            _ if status.rollback_request.is_some() && asked.elapsed() >= USUAL_DELAY => DELAYED.to_owned(),
            Some(next) if !next.message.is_empty() => format!("{}: {}", status.phase, next.message),
            _ => continue,
        };
        if state != last {
            report(&state);
            last = state;
        }
    };
    if !status.has_failed(from) {
        return Err(RequestError::Refused(status.message));
    }
    for line in status.remarks_on(&from.bundle.digest) {
        report(line);
    }
    if status.has_left_claim(&from.bundle.digest) {
        return Err(RequestError::DataLeft);
    }
    if let Some(why) = status.unready {
        return Err(RequestError::NotReady(why));
    }
    report(&format!("Version {restored} runs again."));
    Ok(())
}

/// Takes the data that rollbacks have kept out of a Release's status, at one site or at all. Returns a sentence for each
/// directory, which stays on its node.
///
/// # Errors
/// When the Release cannot be read or changed.
pub async fn accept_kept_data(
    client: &kube::Client,
    name: &str,
    site: Option<&str>,
) -> Result<Vec<String>, RequestError> {
    let mut subjects = vec![Subject::read(client, name, site).await?];
    if subjects.iter().any(|subject| subject.status.rollout.is_some()) {
        subjects = Subject::list(client).await?;
        subjects.retain(|subject| subject.object.name_any() == name);
    }
    let mut sentences = Vec::new();
    for subject in subjects {
        let seen = subject.status.kept_data.clone();
        let accepted =
            subject.forget(&|directory| seen.iter().any(|kept| kept.directory == *directory)).await?;
        for ClaimDirectory { claim, node, path } in accepted {
            sentences.push(format!("The data from the claim {claim} stays in {path} on node {node}."));
        }
    }
    Ok(sentences)
}

/// Takes a directory that was removed from a node out of every status.
///
/// # Errors
/// When the Releases cannot be read or changed.
pub async fn forget_kept_data(client: &kube::Client, node: &str, path: &str) -> Result<(), RequestError> {
    for subject in Subject::list(client).await? {
        subject.forget(&|directory| directory.node == node && directory.path == path).await?;
    }
    Ok(())
}

/// The name of the Release whose rollback would put back the copy at a path.
///
/// # Errors
/// When the Releases cannot be read.
pub async fn release_needing(client: &kube::Client, path: &str) -> Result<Option<String>, RequestError> {
    let name = Path::new(path).parent().and_then(Path::file_name).unwrap_or_default();
    let needs_it = |subject: &Subject| subject.status.needed_copies().any(|copy| name == copy.name.as_str());
    Ok(Subject::list(client).await?.into_iter().find(needs_it).map(|subject| subject.object.name_any()))
}
