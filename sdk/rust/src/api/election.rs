//! Leader election by a Lease, as Kubernetes' own components do it.
//!
//! Machines' clocks may differ, so a lease has expired when a candidate has itself seen it unchanged for its
//! duration. The leader stops leading after two thirds of that time without a renewal.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};

use super::client::text;
use super::{Client, Error};
use crate::host::Deadline;

const API_VERSION: &str = "coordination.k8s.io/v1";
const HOLDER: &str = "/spec/holderIdentity";

/// Decides about the lease. Pure.
struct Candidate {
    identity: String,
    seconds: u16,
    /// The lease's `spec`, and since when it has been seen.
    seen: Option<(Value, Instant)>,
}

impl Candidate {
    /// The `spec` with which this candidate takes or renews the lease; `None` while another one holds it.
    fn claim(&mut self, lease: &Value, now: Instant, time: SystemTime) -> Option<Value> {
        // The holder of a deleted lease may still lead.
        if !lease.is_null() {
            self.seen.take_if(|(spec, _)| *spec != lease["spec"]);
        }
        let (spec, since) = &*self.seen.get_or_insert_with(|| (lease["spec"].clone(), now));
        let holder = text(spec, "/holderIdentity");
        let duration =
            Duration::from_secs(spec["leaseDurationSeconds"].as_u64().unwrap_or(self.seconds.into()));
        let own = holder == self.identity;
        if !own && !holder.is_empty() && now - *since < duration {
            return None;
        }
        let time = humantime::format_rfc3339_micros(time).to_string();
        Some(json!({
            "holderIdentity": self.identity,
            "leaseDurationSeconds": self.seconds,
            "acquireTime": if own { text(spec, "/acquireTime") } else { &time },
            "renewTime": time,
            "leaseTransitions": spec["leaseTransitions"].as_u64().map_or(0, |count| count + u64::from(!own)),
        }))
    }
}

/// One candidate of an election. It needs the permissions `get`, `create` and `update` for leases.
pub struct Election {
    client: Client,
    name: String,
    candidate: Candidate,
    next_attempt: Deadline,
    leads: Option<Deadline>,
}

impl Election {
    /// A candidate for the Lease of this name, which lasts `seconds` (at least 1; 15 are usual) after each renewal.
    /// Its identity is the pod's name and a random number.
    pub fn new(client: &Client, name: &str, seconds: u16) -> Self {
        let pod = std::env::var("HOSTNAME").unwrap_or_default();
        let (identity, seconds) = (format!("{pod}_{:016x}", RandomState::new().hash_one(0)), seconds.max(1));
        let mut client = client.clone();
        client.timeout = Duration::from_secs(seconds.into()) / 3;
        let (candidate, next_attempt) =
            (Candidate { identity, seconds, seen: None }, Deadline::after(Duration::ZERO));
        Self { client, name: name.to_owned(), candidate, next_attempt, leads: None }
    }

    /// Whether this candidate leads at this moment. Check it before each action.
    pub fn is_leader(&self) -> bool {
        self.leads.is_some_and(|until| !until.passed())
    }

    /// Takes or renews the lease when that is due, and returns [`Election::is_leader`]. Call it at least five times
    /// per duration of the lease; further calls send no requests.
    ///
    /// # Errors
    /// When a request fails. The leader remains it for the rest of its time.
    pub fn poll(&mut self) -> Result<bool, Error> {
        if self.next_attempt.passed() {
            let duration = Duration::from_secs(self.candidate.seconds.into());
            self.next_attempt = Deadline::after(duration / 5);
            let until = Deadline::after(duration * 2 / 3);
            let lease = self.read()?;
            self.leads = match self.candidate.claim(&lease, Instant::now(), SystemTime::now()) {
                Some(spec) => self.write(&lease, spec)?.then_some(until),
                None => None,
            };
        }
        Ok(self.is_leader())
    }

    /// Gives the lease up, so that another candidate takes it without waiting.
    ///
    /// # Errors
    /// When a request fails; the lease then expires.
    pub fn resign(self) -> Result<(), Error> {
        let lease = self.read()?;
        if text(&lease, HOLDER) == self.candidate.identity {
            let transitions = lease.pointer("/spec/leaseTransitions");
            self.write(&lease, json!({"leaseDurationSeconds": 1, "leaseTransitions": transitions}))?;
        }
        Ok(())
    }

    fn path(&self) -> String {
        self.client.path(API_VERSION, &format!("leases/{}", self.name))
    }

    /// The lease; null if there is none.
    fn read(&self) -> Result<Value, Error> {
        match self.client.get(&self.path()) {
            Err(Error::Status { code: 404, .. }) => Ok(Value::Null),
            other => other,
        }
    }

    /// Returns `false` if another candidate wrote first.
    fn write(&self, read: &Value, spec: Value) -> Result<bool, Error> {
        let lease = |metadata| json!({"apiVersion": API_VERSION, "kind": "Lease", "metadata": metadata, "spec": spec});
        let written = match read.get("metadata") {
            Some(metadata) => self.client.replace(&self.path(), &lease(metadata.clone())),
            None => self
                .client
                .create(&self.client.path(API_VERSION, "leases"), &lease(json!({"name": self.name}))),
        };
        match written {
            Err(Error::Status { code: 409, .. }) => Ok(false),
            other => other.map(|_| true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_taken_only_after_it_was_seen_unchanged_for_its_duration() {
        let start = Instant::now();
        let claim = |candidate: &mut Candidate, lease: &Value, seconds| {
            let passed = Duration::from_secs(seconds);
            candidate
                .claim(lease, start + passed, SystemTime::UNIX_EPOCH + passed)
                .map(|spec| json!({"spec": spec}))
        };
        let [a, b] = &mut [("a", 15), ("b", 5)].map(|(name, seconds)| Candidate {
            identity: name.into(),
            seconds,
            seen: None,
        });
        let first = claim(a, &Value::Null, 0).unwrap();
        assert_eq!(claim(b, &first, 1000), None, "the times in the lease do not count");
        let renewed = claim(a, &first, 3).unwrap();
        assert_eq!(renewed["spec"]["acquireTime"], "1970-01-01T00:00:00.000000Z");
        assert_eq!(claim(b, &renewed, 1014), None);
        assert_eq!(claim(b, &Value::Null, 1020), None, "its holder does not know that it was deleted");
        assert_eq!(claim(b, &renewed, 1028), None);
        let taken = claim(b, &renewed, 1029).unwrap();
        assert_eq!((text(&taken, HOLDER), &taken["spec"]["leaseTransitions"]), ("b", &json!(1)));
        assert_eq!(claim(a, &taken, 30), None);
        assert!(claim(a, &json!({"spec": {"leaseDurationSeconds": 1}}), 30).is_some());
    }
}
