//! The audit log: who made which request, and with which result, as one JSON object per line. An audit policy sets
//! which requests are logged in which detail; without one, all are logged without bodies. A separate thread writes
//! the file, so that a slow disk does not delay requests; if it cannot keep up, entries are dropped and their
//! number is logged.

mod on_the_spot;
mod policy;

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

use http::StatusCode;
use http::request::Parts;
use jiff::Timestamp;
use sampan_api::status::Status;
use sampan_api::{meta, time};
use sampan_resources::{Budget, Lease, Pool, Share};
use serde_json::{Value, json};

use crate::auth::UserInfo;
use crate::request::RequestInfo;

pub use on_the_spot::ON_THE_SPOT;
pub(crate) use on_the_spot::record_action;
use policy::{AuditSettings, Stage};
pub(crate) use policy::{Level, Policy};

/// The user as which a server reads its own objects for each scrape and each check of its health. These reads are not logged.
pub const HEALTH_USER: &str = "sampan:health";

/// The maximum number of entries that wait to be written.
const QUEUE: usize = 4096;

/// The audit log.
pub(crate) struct AuditLog {
    queue: SyncSender<(String, Lease)>,
    /// The bytes of the entries that wait. They are apart from the budget, so that no client can suppress entries by
    /// using it up.
    waiting: Share,
    dropped: AtomicU64,
    policy: Option<Policy>,
}

impl AuditLog {
    /// Appends to a file, which only its owner may read.
    pub(crate) fn open(path: &Path, policy: Option<Policy>) -> std::io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        let (queue, entries) = sync_channel(QUEUE);
        std::thread::Builder::new().name("audit".into()).spawn(move || write_all(file, &entries))?;
        let bytes = Budget::default().capacity() / 2;
        Ok(Self { queue, waiting: Pool::new(bytes, bytes).share(), dropped: AtomicU64::new(0), policy })
    }

    /// What the audit policy says about a request.
    fn audit_settings(&self, user: &UserInfo, info: &RequestInfo) -> AuditSettings {
        match &self.policy {
            Some(policy) => policy.audit_settings(user, info),
            None => AuditSettings {
                level: Level::Metadata,
                omit_stages: vec![Stage::RequestReceived],
                omit_managed_fields: false,
            },
        }
    }

    pub(crate) fn write(&self, entry: Value) {
        let line = entry.to_string();
        let lease = self.waiting.take(line.len() as u64);
        if lease.is_none_or(|lease| matches!(self.queue.try_send((line, lease)), Err(TrySendError::Full(_))))
        {
            let dropped = self.dropped.fetch_add(1, Ordering::Relaxed) + 1;
            if dropped.is_power_of_two() {
                tracing::warn!(dropped, "the audit log cannot keep up; dropping entries");
            }
        }
    }
}

fn write_all(file: std::fs::File, entries: &Receiver<(String, Lease)>) {
    let mut out = std::io::BufWriter::new(file);
    while let Ok(first) = entries.recv() {
        let mut waiting = std::iter::once(first).chain(entries.try_iter());
        let written = waiting.try_for_each(|(line, _lease)| writeln!(out, "{line}"));
        if let Err(error) = written.and_then(|()| out.flush()) {
            tracing::error!(error = &error as &dyn std::error::Error, "failed to write the audit log");
        }
    }
}

/// What an entry contains beside the request itself; it is known only after the request was processed.
#[derive(Debug, Default)]
pub(crate) struct ResponseDetails {
    /// The user that was impersonated, if one was.
    pub(crate) impersonated: Option<String>,
    /// The audit annotations that webhooks and policies added.
    pub(crate) annotations: Vec<(String, String)>,
    /// The object in the request's body, if the audit policy asks for it.
    pub(crate) sent: Option<Value>,
    /// The object in the response, if the audit policy asks for it.
    pub(crate) answered: Option<Value>,
}

/// An entry whose response is not complete yet.
pub(crate) struct Entry {
    event: Value,
    stage: Stage,
    audit_settings: AuditSettings,
}

impl Entry {
    /// Creates the entry of a request; `None` if the policy does not log the request. The `RequestReceived` event
    /// is written at once. For a long-running request, the second event is written when its response starts.
    pub(crate) fn new(
        log: &AuditLog,
        (id, long_running): (&str, bool),
        received: Timestamp,
        user: &UserInfo,
        info: &RequestInfo,
        parts: &Parts,
    ) -> Option<Self> {
        let audit_settings = log.audit_settings(user, info);
        let is_own_check =
            user.name == HEALTH_USER && parts.extensions.get::<std::net::SocketAddr>().is_none();
        if audit_settings.level == Level::None || (is_own_check && parts.method == http::Method::GET) {
            return None;
        }
        let mut event = json!({
            "kind": "Event",
            "apiVersion": "audit.k8s.io/v1",
            "level": format!("{:?}", audit_settings.level),
            "auditID": id,
            "stage": Stage::RequestReceived.as_str(),
            "requestURI": parts.uri.path_and_query().map_or(info.path.as_str(), |p| p.as_str()),
            "verb": info.verb,
            "user": {"username": user.name, "uid": user.uid, "groups": user.groups},
            "userAgent": parts.headers.get(http::header::USER_AGENT).and_then(|v| v.to_str().ok()),
            "requestReceivedTimestamp": time::format_micros(received),
        });
        if let Some(members) = event.as_object_mut()
            && info.is_resource
        {
            let about = json!({
                "resource": info.resource, "namespace": info.namespace, "name": info.name,
                "apiGroup": info.group, "apiVersion": info.version, "subresource": info.subresource,
            });
            members.insert("objectRef".into(), about);
        }
        if !audit_settings.omit_stages.contains(&Stage::RequestReceived) {
            let mut first = event.clone();
            if let Some(members) = first.as_object_mut() {
                members.insert("stageTimestamp".into(), time::format_micros(received).into());
            }
            log.write(first);
        }
        let stage = if long_running { Stage::ResponseStarted } else { Stage::ResponseComplete };
        Some(Self { event, stage, audit_settings })
    }

    /// The audit level of the request.
    pub(crate) fn level(&self) -> Level {
        self.audit_settings.level
    }

    /// Writes the event for a request whose authentication failed.
    pub(crate) fn refuse(self, log: &AuditLog, status: &Status) {
        let answered = json!({"code": status.code, "reason": status.reason, "message": status.message});
        self.write(log, ResponseDetails::default(), answered);
    }

    /// Writes the event for the response; for a long-running request, when the response has started.
    pub(crate) fn finish(self, log: &AuditLog, remarks: ResponseDetails, code: StatusCode) {
        self.write(log, remarks, json!({"code": code.as_u16()}));
    }

    fn write(mut self, log: &AuditLog, remarks: ResponseDetails, status: Value) {
        if self.audit_settings.omit_stages.contains(&self.stage) {
            return;
        }
        if let Some(members) = self.event.as_object_mut() {
            members.insert("stage".into(), self.stage.as_str().into());
            members.insert("responseStatus".into(), status);
            members.insert("stageTimestamp".into(), time::format_micros(Timestamp::now()).into());
            for (name, object) in [("requestObject", remarks.sent), ("responseObject", remarks.answered)] {
                if let Some(mut object) = object {
                    if self.audit_settings.omit_managed_fields {
                        without_managed_fields(&mut object);
                    }
                    members.insert(name.into(), object);
                }
            }
            if let Some(name) = remarks.impersonated {
                members.insert("impersonatedUser".into(), json!({"username": name}));
            }
            if !remarks.annotations.is_empty() {
                let annotations =
                    remarks.annotations.into_iter().map(|(key, value)| (key, Value::from(value)));
                members.insert("annotations".into(), Value::Object(annotations.collect()));
            }
        }
        log.write(self.event);
    }
}

/// Removes `managedFields` from an object, or from the objects in a list.
fn without_managed_fields(object: &mut Value) {
    meta::remove(object, "managedFields");
    let items = object.get_mut("items").and_then(Value::as_array_mut);
    items.into_iter().flatten().for_each(|item| drop(meta::remove(item, "managedFields")));
}
