//! Releases whose applications do not run, whose updates have failed or whose rollbacks have kept data, and sites that are
//! ahead of a restored database.

use sampan_api::phases::ReleasePhase;
use sampan_api::sites::{AHEAD_PREFIX, NAMESPACE_PREFIX};
use serde_json::Value;

use super::fields::{condition, items, name_of, problem, site_of, text, transition};
use crate::Severity::{Failed, NotReady, Warning};
use crate::inspection::Relation;
use crate::{Inspection, Problem};

pub(crate) fn release(inspection: &mut Inspection, release: &Value) {
    state(inspection, release);
    kept_data(inspection, release);
}

/// Data that a rollback has taken out of claims may be readings or orders that somebody misses.
fn kept_data(inspection: &mut Inspection, release: &Value) {
    let kept = items(release, "/status/keptData");
    let Some(latest) = kept.first() else { return };
    let [claim, version, node, path] =
        ["/claim", "/version", "/node", "/path"].map(|field| text(latest, field));
    let mut message = format!(
        "the rollback of version {version} has moved data of the claim {claim} to {path} on node {node}"
    );
    if kept.len() > 1 {
        message = format!("{message}; {} more directories are kept", kept.len() - 1);
    }
    let name = name_of(release);
    let site = name.namespace.strip_prefix(NAMESPACE_PREFIX).map(|site| format!(" --site {site}"));
    let cure = format!(
        "copy what you need from there; then delete it with 'sampan volume rm {node} {path}', or leave it with \
         'sampan release accept {}{}'",
        name.name,
        site.unwrap_or_default()
    );
    inspection.report(problem(name, Warning, "DataSetAside", message, cure), Relation::None);
}

fn state(inspection: &mut Inspection, release: &Value) {
    let name = name_of(release);
    let has = |pointer| release.pointer(pointer).is_some_and(|value| !value.is_null());
    let phase: ReleasePhase = text(release, "/status/phase").parse().unwrap_or_default();
    let is_stuck = phase.is_stuck();
    let mut message = match text(release, "/status/message") {
        "" => "it has no status yet".to_owned(),
        message => message.to_owned(),
    };
    // The sites of a fleet have problems of their own, and none of them is the server's.
    let is_fleet = has("/spec/siteSelector");
    // A peer that is away is no fault of this machine.
    let unless_peer =
        |pointer| if release.pointer(pointer) == Some(&Value::Bool(true)) { Warning } else { NotReady };
    let (severity, reason) = if !is_fleet && !has("/status/current") {
        message = format!("no version runs: {message}");
        (if is_stuck { Failed } else { unless_peer("/status/next/awaitsPeer") }, "NoRunningVersion")
    } else if !is_fleet && phase == ReleasePhase::Failed {
        (Failed, "ReleaseNotReady")
    } else if !is_fleet && has("/status/unready") {
        // The phase may be that of an update.
        if !message.contains(text(release, "/status/unready")) {
            message = format!("{}; {message}", text(release, "/status/unready"));
        }
        (unless_peer("/status/awaitsPeer"), "ReleaseNotReady")
    } else if is_stuck {
        (Warning, "UpdateFailed")
    } else {
        return;
    };
    let cure = match (reason, phase) {
        (_, ReleasePhase::VariablesError) => "correct the variables that the message names".to_owned(),
        (_, ReleasePhase::SourceError) => "check the Release's URL, its credentials and the link".to_owned(),
        ("ReleaseNotReady", _) | (_, ReleasePhase::NotReady) => {
            "cure the problems of its pods and nodes, or apply another version".to_owned()
        }
        _ if is_stuck => format!(
            "remove the cause, or apply a corrected version; 'kubectl describe {}' tells more",
            name.arguments()
        ),
        _ => "wait for its installation, or give it a bundle with 'sampan bundle apply'".to_owned(),
    };
    let since = condition(release, "Ready").and_then(transition);
    inspection.report(Problem { since, ..problem(name, severity, reason, message, cure) }, Relation::None);
}

pub(crate) fn namespace(inspection: &mut Inspection, namespace: &Value) {
    let annotations = namespace.pointer("/metadata/annotations").and_then(Value::as_object);
    for (key, version) in annotations.into_iter().flatten() {
        let Some((release, version)) = key.strip_prefix(AHEAD_PREFIX).zip(version.as_str()) else { continue };
        let name = name_of(namespace);
        let message = format!("it runs {release}:{version}, which is ahead of the restored database");
        let cure = format!(
            "apply that bundle or a newer one, or let it go back with 'kubectl annotate namespace {} \
             downgrade.sampan.dev/{release}={version}'",
            name.name
        );
        let site = site_of(namespace).unwrap_or_default().to_owned();
        inspection
            .report(Problem { site, ..problem(name, NotReady, "SiteAhead", message, cure) }, Relation::None);
    }
}
