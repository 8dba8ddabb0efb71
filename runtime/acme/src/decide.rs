//! Which certificates are wanted, and when each is ordered. Pure.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::networking::v1::Ingress;
use sampan_client::ObjectKey;
use serde::{Deserialize, Serialize};

/// The annotation by which an Ingress asks for its certificates.
const REQUEST: &str = "kubernetes.io/tls-acme";
/// The pause after a failure doubles from the first to the second. Let's Encrypt allows five failures in an hour.
const RETRY: (SignedDuration, SignedDuration) = (SignedDuration::from_mins(5), SignedDuration::from_hours(6));
/// The pause after a success. With a wrong clock, a new certificate may seem to be due at once.
const REST: SignedDuration = SignedDuration::from_hours(6);

/// What a Secret's certificate is to be for, and who asks for it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) hosts: BTreeSet<String>,
    pub(crate) ingresses: BTreeSet<String>,
}

/// The certificates that Ingresses ask for, by their Secrets.
pub(crate) fn wanted(ingresses: &[Ingress]) -> BTreeMap<ObjectKey, Wanted> {
    let mut all: BTreeMap<ObjectKey, Wanted> = BTreeMap::new();
    for ingress in ingresses {
        let request = ingress.metadata.annotations.as_ref().and_then(|all| all.get(REQUEST));
        if request.is_none_or(|value| value != "true") {
            continue;
        }
        let Some(spec) = &ingress.spec else { continue };
        let key = ObjectKey::of(ingress);
        let of_rules: Vec<String> =
            spec.rules.iter().flatten().filter_map(|rule| rule.host.clone()).collect();
        for tls in spec.tls.iter().flatten() {
            let hosts = tls.hosts.as_ref().filter(|hosts| !hosts.is_empty()).unwrap_or(&of_rules);
            let Some(secret) =
                tls.secret_name.as_deref().filter(|name| !name.is_empty() && !hosts.is_empty())
            else {
                continue;
            };
            let wanted = all.entry(ObjectKey::new(key.namespace.clone(), secret)).or_default();
            wanted.hosts.extend(hosts.iter().cloned());
            wanted.ingresses.insert(key.name.clone());
        }
    }
    all
}

/// What is recorded in an annotation of a certificate's Secret. A Secret without it belongs to somebody else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct State {
    /// The authority and the hosts of the certificate.
    pub(crate) issued: String,
    /// A hash of the settings and the hosts of the last attempt. A change of these ends the pause.
    pub(crate) inputs: String,
    pub(crate) attempted_at: Option<Timestamp>,
    /// How many attempts have failed in a row.
    pub(crate) failures: u32,
}

impl State {
    /// When to order a certificate. `validity` is that of the present one.
    pub(crate) fn due(
        &self,
        validity: Option<(Timestamp, Timestamp)>,
        issued: &str,
        inputs: &str,
        now: Timestamp,
    ) -> Timestamp {
        let later = |time: Timestamp, by| time.saturating_add(by).unwrap_or(Timestamp::MAX);
        let renewal = match validity {
            Some((begin, end)) if self.issued == issued => later(begin, end.duration_since(begin) / 3 * 2),
            _ => now,
        };
        let pause = match self.failures {
            0 => REST,
            failures => RETRY.0.saturating_mul(1 << (failures - 1).min(10)).min(RETRY.1),
        };
        // A time in the future was recorded by a clock that was wrong.
        let attempted_at = self.attempted_at.filter(|at| self.inputs == inputs && *at <= now);
        attempted_at.map_or(renewal, |at| later(at, pause).max(renewal))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ingresses_that_share_a_secret_share_a_certificate() {
        let ingress = |name: &str, request: &str, tls| {
            let metadata = json!({"name": name, "namespace": "n", "annotations": {REQUEST: request}});
            let spec = json!({"rules": [{"host": format!("{name}.example")}], "tls": [tls]});
            serde_json::from_value::<Ingress>(json!({"metadata": metadata, "spec": spec})).unwrap()
        };
        let found = wanted(&[
            ingress("a", "true", json!({"secretName": "s"})),
            ingress("b", "true", json!({"secretName": "s", "hosts": ["*.b.example"]})),
            ingress("c", "false", json!({"secretName": "s"})),
            ingress("d", "true", json!({})),
        ]);
        assert_eq!(found.len(), 1);
        assert_eq!(Vec::from_iter(&found[&ObjectKey::new("n", "s")].hosts), ["*.b.example", "a.example"]);
    }

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_and_failures_back_off() {
        let at = |minutes: i64| Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes);
        let state = |attempted, failures| State {
            issued: "a".into(),
            inputs: "i".into(),
            attempted_at: Some(at(attempted)),
            failures,
        };
        let valid = Some((at(0), at(9000)));
        for (state, validity, issued, inputs, now, due) in [
            (State::default(), None, "a", "i", 1, 1),
            (state(0, 0), valid, "a", "i", 1, 6000),
            (state(0, 0), valid, "a", "other settings", 1, 6000),
            (state(0, 0), valid, "other hosts", "other hosts", 1, 1),
            (state(7000, 1), valid, "a", "i", 7001, 7005),
            (state(7000, 3), valid, "a", "i", 7001, 7020),
            (state(7000, 99), valid, "a", "i", 7001, 7360),
            (state(7000, 99), valid, "a", "other settings", 7001, 6000),
            // The clock is ahead, or was so.
            (state(99_000, 0), valid, "a", "i", 99_001, 99_360),
            (state(99_000, 1), None, "a", "i", 1, 1),
        ] {
            assert_eq!(state.due(validity, issued, inputs, at(now)), at(due), "{state:?}");
        }
    }
}
