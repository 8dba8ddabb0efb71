//! Tells the servers what the node has done without them: reports for adoption, then pods' statuses and deletions, then
//! events. Each step can be repeated, so the link may fail at any point.

use std::collections::BTreeMap;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request};
use sampan_api::meta::{self, ObjectMeta};
use sampan_apiserver::ON_THE_SPOT;
use sampan_controllers::stand_in::{Report, status_patch};
use sampan_util::backoff::Backoff;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;

use super::on_the_spot::ACTION_ANNOTATION;
use super::{GONE_BACK, StandIn, core, records};
use crate::mirror::Unreported;
use crate::offline::{DELEGATIONS_PATH, Unanswered};

/// The first and the longest pause after a server has failed to take something.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(120));
/// A report that has no answer after this time is sent again, in case the servers have lost it.
const RESEND_AFTER: Duration = Duration::from_secs(600);
/// How long the kubelet may take to list its pods again.
const LIST_TIMEOUT: Duration = Duration::from_secs(120);
const MERGE_PATCH: &str = "application/merge-patch+json";
const JSON: &str = "application/json";

/// The state of a report.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sent {
    At(Instant),
    /// The servers will not take it, so what the node has made is ended.
    Refused,
}

struct Courier<'a> {
    stand_in: &'a StandIn,
    /// By the reports' IDs.
    sent: BTreeMap<String, Sent>,
    /// The generations that were acknowledged in this run, by the names of their Delegations.
    acknowledged: BTreeMap<String, i64>,
    /// The values of `hasGoneBack` that were sent in this run, by the same names.
    marked: BTreeMap<String, bool>,
    /// The value of [`GONE_BACK`] that was last sent, and the Node's version before that.
    announced: Option<(String, String)>,
}

pub(super) async fn run(stand_in: &StandIn) {
    let mut courier = Courier {
        stand_in,
        sent: BTreeMap::new(),
        acknowledged: BTreeMap::new(),
        marked: BTreeMap::new(),
        announced: None,
    };
    let (mut changes, mut reach) = (stand_in.0.mirror.changes(), stand_in.0.api.reach());
    let mut backoff = Backoff::new(RETRY.0, RETRY.1);
    loop {
        changes.mark_unchanged();
        reach.mark_unchanged();
        let is_done = !stand_in.0.api.is_online() || courier.hand_back(&changes).await.is_ok();
        if is_done {
            backoff.reset();
        }
        let timer = async {
            match (is_done, courier.sent.is_empty()) {
                (false, _) => tokio::time::sleep(backoff.next_delay()).await,
                (true, false) => tokio::time::sleep(RESEND_AFTER).await,
                (true, true) => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = changes.changed(), if is_done => {}
            () = reach.changed() => {}
            () = timer => {}
        }
    }
}

impl Courier<'_> {
    /// One round. It may leave events for the next one, if the mirror's `changes` make that begin at once.
    async fn hand_back(&mut self, changes: &watch::Receiver<()>) -> Result<(), Unanswered> {
        let mirror = &self.stand_in.0.mirror;
        // The steps are independent, so one that a server keeps refusing does not hold up the others.
        let mut result = self.mark_restored().await;
        result = result.and(self.announce_restores().await);
        result = result.and(self.report_namespaces().await);
        for pod in mirror.unreported() {
            result = result.and(self.report_pod(&pod).await);
        }
        result = result.and(self.acknowledge().await);
        while let Some(event) = mirror.next_unsent_event() {
            self.send_event(&event).await?;
            mirror.event_sent(&event);
            // Over a slow link the events take minutes. The change may be the answer to a report, and the namespace gets
            // no pods from the servers until a round has seen that.
            if result.is_ok() && changes.has_changed().unwrap_or(false) {
                break;
            }
        }
        result
    }

    /// Sends a request. Returns whether it has succeeded; a refusal is final.
    async fn send(
        &self,
        method: Method,
        path: String,
        content_type: &'static str,
        body: &Value,
    ) -> Result<bool, Unanswered> {
        let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, content_type);
        let Ok(request) = request.body(records::encode(body)) else { return Ok(false) };
        Ok(self.stand_in.0.api.tell_server(request).await?.is_success())
    }

    /// Marks the Delegations of the workloads that have gone back, until the servers have adopted their pods.
    async fn mark_restored(&mut self) -> Result<(), Unanswered> {
        let mirror = &self.stand_in.0.mirror;
        let delegations = records::delegations(mirror);
        self.marked.retain(|name, _| delegations.iter().any(|delegation| delegation.name() == name));
        for delegation in &delegations {
            let name = delegation.name();
            let has_gone_back = records::diverged(mirror, name).is_some_and(|one| one.divergence.is_restored);
            if *self.marked.get(name).unwrap_or(&delegation.status.has_gone_back) == has_gone_back {
                continue;
            }
            let patch = json!({"status": {"hasGoneBack": has_gone_back}});
            self.send(Method::PATCH, format!("{DELEGATIONS_PATH}/{name}/status"), MERGE_PATCH, &patch)
                .await?;
            self.marked.insert(name.to_owned(), has_gone_back);
        }
        Ok(())
    }

    /// Keeps the Node's annotation [`GONE_BACK`] current.
    async fn announce_restores(&mut self) -> Result<(), Unanswered> {
        let mirror = &self.stand_in.0.mirror;
        let Some(node) = core("nodes").and_then(|nodes| mirror.get(nodes, "", mirror.node())) else {
            return Ok(());
        };
        let (about, wanted) = (ObjectMeta::of(&node), records::restored_checkpoints(mirror).join(","));
        let announcement = Some((wanted.clone(), about.resource_version().to_owned()));
        if about.annotation(GONE_BACK).unwrap_or_default() == wanted || self.announced == announcement {
            return Ok(());
        }
        let patch = json!({"metadata": {"annotations": {GONE_BACK: (!wanted.is_empty()).then_some(wanted)}}});
        self.send(Method::PATCH, format!("/api/v1/nodes/{}", mirror.node()), MERGE_PATCH, &patch).await?;
        self.announced = announcement;
        Ok(())
    }

    async fn report_namespaces(&mut self) -> Result<(), Unanswered> {
        let mirror = &self.stand_in.0.mirror;
        let restores = records::restores(mirror);
        let mut adopted = Vec::new();
        for namespace in mirror.withheld() {
            // The servers' controllers would end the pods of the version to which the node has gone back.
            let is_restored = restores.iter().any(|restore| restore.namespace == namespace);
            if !is_restored && self.report(&namespace).await? {
                adopted.push(namespace);
            }
        }
        if adopted.is_empty() {
            return Ok(());
        }
        // The kubelet's watch may still carry pods that the adoption has removed, or lack the adopted ones.
        let (position, mut listed) = (mirror.expire_pods(), mirror.pods_listed().subscribe());
        let list = tokio::time::timeout(LIST_TIMEOUT, listed.wait_for(|listed| *listed >= position));
        let mut reach = self.stand_in.0.api.reach();
        tokio::select! {
            listed = list => listed.map(drop).map_err(|_| Unanswered)?,
            () = reach.changed() => return Err(Unanswered),
        }
        // The adopted pods must be in the one file before they leave the other.
        self.stand_in.flush().await;
        let _deciding = self.stand_in.0.deciding.lock();
        let restores = records::restores(mirror);
        for namespace in adopted {
            let diverged = records::diverged_in(mirror, &namespace);
            let is_restored = restores.iter().any(|restore| restore.namespace == namespace);
            if is_restored || !diverged.iter().all(|(name, one)| self.is_answered(name, &one.report_id)) {
                continue;
            }
            for (name, _) in diverged {
                records::set_diverged(mirror, &name, None);
            }
            mirror.release(&namespace);
            tracing::info!(namespace, "the servers have taken over what the node has done alone");
        }
        if mirror.withheld().is_empty() {
            self.sent.clear();
            if !self.stand_in.0.api.link().borrow().has_listed_pods {
                // The kubelet waits for a list without hidden pods before it removes what it does not know.
                mirror.expire_pods();
            }
        }
        Ok(())
    }

    fn is_answered(&self, delegation: &str, id: &str) -> bool {
        let held = records::delegation(&self.stand_in.0.mirror, delegation);
        match (self.sent.get(id), held) {
            (_, Some(held)) if held.status.adopted_id == id => true,
            (Some(Sent::Refused), _) => true,
            // The servers have withdrawn the Delegation with the report in it.
            (Some(Sent::At(_)), None) => true,
            _ => false,
        }
    }

    /// Sends the reports of a namespace. Returns whether all have their answers.
    async fn report(&mut self, namespace: &str) -> Result<bool, Unanswered> {
        let mut is_complete = true;
        for (name, diverged) in records::diverged_in(&self.stand_in.0.mirror, namespace) {
            let id = diverged.report_id;
            let is_due = match self.sent.get(&id) {
                Some(Sent::At(time)) => time.elapsed() >= RESEND_AFTER,
                Some(Sent::Refused) => false,
                None => true,
            };
            if is_due && !self.is_answered(&name, &id) {
                let pods = self.stand_in.pods().remove(namespace).unwrap_or_default();
                let report =
                    serde_json::to_string(&Report::new(diverged.divergence.share, &pods)).unwrap_or_default();
                let patch = json!({"status": {"report": report, "reportId": id}});
                let path = format!("{DELEGATIONS_PATH}/{name}/status");
                let is_taken = self.send(Method::PATCH, path, MERGE_PATCH, &patch).await?;
                if !is_taken {
                    let workload = &diverged.workload.name;
                    tracing::warn!(
                        namespace,
                        workload,
                        "the servers have refused the report on a workload; ending the pods that the node has made for it"
                    );
                }
                self.sent.insert(id.clone(), if is_taken { Sent::At(Instant::now()) } else { Sent::Refused });
            }
            is_complete &= self.is_answered(&name, &id);
        }
        Ok(is_complete)
    }

    async fn report_pod(&self, unreported: &Unreported) -> Result<(), Unanswered> {
        let about = ObjectMeta::of(&unreported.pod);
        let path = format!("/api/v1/namespaces/{}/pods/{}", about.namespace(), about.name());
        if let Ok(pod) = sampan_client::pod_from_json(&unreported.pod) {
            let kind = "application/strategic-merge-patch+json";
            self.send(Method::PATCH, format!("{path}/status"), kind, &status_patch(&pod)).await?;
        }
        let grace = if unreported.is_removed { Some(0) } else { about.deletion_grace_period_seconds() };
        if let Some(grace) = grace {
            let options = json!({"gracePeriodSeconds": grace, "preconditions": {"uid": about.uid()}});
            self.send(Method::DELETE, path, JSON, &options).await?;
        }
        self.stand_in.0.mirror.reported(unreported);
        Ok(())
    }

    /// Tells the servers of each update that the node could end alone from now on.
    async fn acknowledge(&mut self) -> Result<(), Unanswered> {
        let delegations = records::delegations(&self.stand_in.0.mirror);
        self.acknowledged.retain(|name, _| delegations.iter().any(|delegation| delegation.name() == name));
        for delegation in delegations.iter().filter(|delegation| delegation.spec.is_updating) {
            let (name, generation) = (delegation.name(), delegation.spec.workload.generation);
            if delegation.status.held_generation >= generation
                || self.acknowledged.get(name) == Some(&generation)
            {
                continue;
            }
            // An update must not wait for a node that cannot read its share.
            if delegation.share().is_ok_and(|share| self.stand_in.supplies(&share).is_none()) {
                continue;
            }
            // A failure does not hold up the update, which may be the cure for a full disk: the node has the share in
            // memory, and after a power cut it starts the old pod.
            self.stand_in.flush().await;
            let patch = json!({"status": {"heldGeneration": generation}});
            self.send(Method::PATCH, format!("{DELEGATIONS_PATH}/{name}/status"), MERGE_PATCH, &patch)
                .await?;
            self.acknowledged.insert(name.to_owned(), generation);
        }
        Ok(())
    }

    async fn send_event(&self, event: &Value) -> Result<(), Unanswered> {
        let about = ObjectMeta::of(event);
        let path = format!("/api/v1/namespaces/{}/events", about.namespace());
        let mut new = event.clone();
        meta::remove(&mut new, "uid");
        let mut request = Request::post(&path).header(CONTENT_TYPE, JSON);
        let action =
            about.annotation(ACTION_ANNOTATION).map(|action| HeaderValue::from_bytes(action.as_bytes()));
        if let Some(Ok(action)) = action {
            request = request.header(ON_THE_SPOT, action);
        }
        let Ok(request) = request.body(records::encode(&new)) else { return Ok(()) };
        if self.stand_in.0.api.tell_server(request).await? == http::StatusCode::CONFLICT {
            // It has been repeated since the servers got it.
            let repeated = ["count", "lastTimestamp", "message"]
                .map(|field| (field.to_owned(), event.get(field).cloned().unwrap_or_default()));
            let patch = Value::Object(repeated.into_iter().collect());
            self.send(Method::PATCH, format!("{path}/{}", about.name()), MERGE_PATCH, &patch).await?;
        }
        Ok(())
    }
}
