//! Whether a release's Services and routes lead somewhere, by the findings that `sampan dev` warns of.
//!
//! A finding fails an update if requests that were served before would fail, or if a Service's pods serve none of its ports.
//! Everything else is a warning: charts have ports that nobody opens, and Services for pods that come later.

use std::collections::BTreeSet;

use sampan_manifests::Target;
use sampan_manifests::inspect::{Finding, Impact};
use sampan_readiness::PartState;
use serde::{Deserialize, Serialize};

/// The findings about objects.
#[derive(Default)]
pub(crate) struct Findings(pub(crate) Vec<(Target, Vec<Finding>)>);

/// Whether the pods' nodes are asked to connect to their ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Only objects are read. That is for looks which are repeated for ever.
    Objects,
    Connections,
}

/// The state of the running version at a switch, by the [`key`]s of parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Baseline {
    pub(crate) worked: BTreeSet<String>,
    /// What did not work, and so is not held against the next version.
    tolerated: BTreeSet<String>,
}

/// The beginning of the keys of an object's parts.
fn prefix(target: &Target) -> String {
    format!("{}/{target} ", target.namespace.as_deref().unwrap_or_default())
}

pub(crate) fn key(target: &Target, part: &str) -> String {
    format!("{}{part}", prefix(target))
}

impl Baseline {
    pub(crate) fn is_empty(&self) -> bool {
        self.worked.is_empty() && self.tolerated.is_empty()
    }
}

impl Findings {
    fn vital(&self) -> impl Iterator<Item = (&Target, &Finding)> {
        let all = self
            .0
            .iter()
            .flat_map(|(target, findings)| findings.iter().map(move |finding| (target, finding)));
        all.filter(|(_, finding)| finding.impact != Impact::Minor)
    }

    /// These findings as a baseline. Nothing is known of a port without ready pods; it is tolerated if the update leaves
    /// its object `unchanged`.
    pub(crate) fn baseline(&self, unchanged: &BTreeSet<Target>) -> Baseline {
        let mut baseline = Baseline::default();
        for (target, finding) in self.vital() {
            let set = match finding.state {
                PartState::Works => &mut baseline.worked,
                PartState::Broken(_) => &mut baseline.tolerated,
                _ if unchanged.contains(target) => &mut baseline.tolerated,
                _ => continue,
            };
            set.insert(key(target, &finding.part));
        }
        baseline
    }

    /// Why an update from this baseline has failed, if it has.
    pub(crate) fn fault(&self, baseline: &Baseline) -> Option<String> {
        self.broken().find_map(|(target, finding, message)| {
            // A part that has another name now, such as a port with another number, may be the one that is broken.
            let still_works = |known: &String| {
                self.vital().any(|(other, it)| it.state == PartState::Works && key(other, &it.part) == *known)
            };
            let mut worked = baseline.worked.iter().filter(|known| known.starts_with(&prefix(target)));
            let has_lost = worked.any(|known| !still_works(known));
            let serves =
                self.vital().any(|(other, finding)| other == target && finding.state == PartState::Works);
            let is_dead = finding.impact == Impact::Pods && !serves;
            let is_new =
                finding.impact != Impact::Minor && !baseline.tolerated.contains(&key(target, &finding.part));
            (is_new && (has_lost || is_dead)).then_some(message)
        })
    }

    /// Which of the parts that the running release has `served` is broken now.
    pub(crate) fn regression(&self, served: &BTreeSet<String>) -> Option<String> {
        self.broken()
            .find(|(target, finding, _)| served.contains(&key(target, &finding.part)))
            .map(|(.., message)| message)
    }

    /// All that does not work, each with its message.
    pub(crate) fn broken(&self) -> impl Iterator<Item = (&Target, &Finding, String)> {
        self.0.iter().flat_map(|(target, findings)| {
            findings.iter().filter_map(move |finding| match &finding.state {
                PartState::Broken(why) => Some((target, finding, format!("{target}: {why}"))),
                _ => None,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A Service with a letter for each port: it `w`orks, is `a`bsent, is `b`roken with pods, or has `n`o pods.
    fn service(ports: &str) -> Findings {
        let target = json!({"apiVersion": "v1", "kind": "Service", "name": "web", "plural": "services"});
        let finding = |(number, letter): (usize, char)| Finding {
            part: format!("port {number}"),
            state: match letter {
                'w' => PartState::Works,
                'a' => PartState::Absent,
                _ => PartState::Broken("broken".to_owned()),
            },
            impact: if letter == 'n' { Impact::Requests } else { Impact::Pods },
        };
        Findings(vec![(
            serde_json::from_value(target).unwrap(),
            ports.chars().enumerate().map(finding).collect(),
        )])
    }

    #[test]
    fn an_update_fails_for_what_it_breaks_and_for_a_service_that_is_dead() {
        for (before, after, fails) in [
            ("", "b", true),
            ("", "wb", false),
            ("", "n", false),
            ("", "a", false),
            ("w", "b", true),
            ("w", "n", true),
            ("w", "a", false),
            ("w", "wb", false),
            ("ww", "wb", true),
            ("b", "b", false),
            ("wb", "wb", false),
            ("a", "b", true),
        ] {
            let baseline = service(before).baseline(&BTreeSet::new());
            assert_eq!(service(after).fault(&baseline).is_some(), fails, "from {before:?} to {after:?}");
        }
    }
}
