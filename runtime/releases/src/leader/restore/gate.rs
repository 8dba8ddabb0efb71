//! Decides, on every server, whether a node that reports its site's versions may be served.
//!
//! A report counts only for the site that the Node has, so a stolen node can hold up no other site.

use std::collections::BTreeMap;

use http::{Method, StatusCode};
use sampan_api::names::is_dns1123_label;
use sampan_api::sites;
use sampan_manifests::Applier;
use sampan_rollout::sites::AHEAD_PREFIX;
use sampan_util::error::chain;
use serde_json::{Value, json};

use super::ledger::Ledger;
use crate::api::error::ReleaseError;
use crate::api::{COMPONENT, escape, optional};
use crate::model::calls::stamps::{DOWNGRADE_PREFIX, SiteVersions, Stage, Stamp, UNFINISHED_PREFIX};
use crate::model::package::UNVERSIONED;
use crate::model::state::compare_versions;
use crate::model::workloads::site_of;

/// Maximum size of a node's report, in bytes.
pub const MAX_REPORT_SIZE: usize = 64 << 10;
/// Maximum number of Releases by which a site is recorded as ahead. One is enough to refuse its nodes.
const MAX_AHEAD: usize = 64;
/// Maximum length of a reported version, and of a stamp's ID.
const MAX_LENGTH: usize = 256;

/// The value of the annotation that holds a site whose variables the database lacks.
const LOST_VARIABLES: &str = "the restore has lost the site's variables";

type Annotations = BTreeMap<String, String>;

/// What follows from a report.
#[derive(Debug, Default, PartialEq, Eq)]
struct Plan<'a> {
    /// The stamps from which an administrator lets the site go back, each with its Release.
    accepted: Vec<(&'a str, &'a Stamp)>,
    /// The changes of the namespace's annotations; `None` removes one.
    annotations: BTreeMap<String, Option<String>>,
    is_ahead: bool,
}

fn plan<'a>(
    reported: &'a BTreeMap<String, Stamp>,
    records_runs: bool,
    ledger: &Ledger,
    annotations: &Annotations,
) -> Plan<'a> {
    let mut plan = Plan::default();
    let may_go_back = |release: &str, version: &str| {
        annotations.get(&format!("{DOWNGRADE_PREFIX}{release}")).is_some_and(|from| {
            from == version
                || (from.parse::<sampan_bundle::Version>().is_ok() && compare_versions(from, version).is_gt())
        })
    };
    let recorded =
        annotations.iter().filter_map(|(key, version)| Some((key.strip_prefix(AHEAD_PREFIX)?, version)));
    let mut ahead: BTreeMap<&str, &String> = recorded.collect();
    for (release, stamp) in reported.iter().filter(|(release, stamp)| ledger.is_behind(release, stamp)) {
        if may_go_back(release, &stamp.version) {
            plan.accepted.push((release.as_str(), stamp));
        }
        let is_news = match ahead.get(release.as_str()) {
            Some(known) => compare_versions(known, &stamp.version).is_lt(),
            None => ahead.len() < MAX_AHEAD,
        };
        if is_news {
            ahead.insert(release, &stamp.version);
            plan.annotations.insert(format!("{AHEAD_PREFIX}{release}"), Some(stamp.version.clone()));
        }
        // The hooks of an unfinished update may not have run, and only a node's record can tell.
        let unfinished = format!("{UNFINISHED_PREFIX}{release}");
        if stamp.stage == Stage::Switching && is_news && records_runs {
            plan.annotations.insert(unfinished, Some(stamp.version.clone()));
        } else if stamp.stage == Stage::Installed && annotations.get(&unfinished) == Some(&stamp.version) {
            plan.annotations.insert(unfinished, None);
        }
    }
    for (release, version) in ahead {
        if !may_go_back(release, version) {
            plan.is_ahead = true;
        } else if plan.accepted.iter().any(|(name, stamp)| *name == release && stamp.version == *version) {
            // A permission that stayed would be in later backups, and take the site back after the next restore.
            plan.annotations.insert(format!("{DOWNGRADE_PREFIX}{release}"), None);
            plan.annotations.insert(format!("{AHEAD_PREFIX}{release}"), None);
        }
    }
    plan
}

/// Whether a report's names can be parts of paths and annotations, and its versions those of bundles.
fn is_valid(report: &SiteVersions) -> bool {
    let is_stamp = |Stamp { id, version, .. }: &Stamp| {
        let is_version = version == UNVERSIONED || version.parse::<sampan_bundle::Version>().is_ok();
        is_version && id.len().max(version.len()) <= MAX_LENGTH
    };
    sites::invalid_name(&report.site).is_none()
        && report
            .releases
            .iter()
            .all(|(release, stamp)| is_dns1123_label(release).is_empty() && is_stamp(stamp))
}

/// The response to a node's report: 204 if the node may use this server, and 409 if its site is ahead. The client must have
/// all permissions.
pub async fn admit_node(client: &kube::Client, node: &str, report: &[u8]) -> StatusCode {
    let Some(report) = serde_json::from_slice(report).ok().filter(is_valid) else {
        return StatusCode::BAD_REQUEST;
    };
    match Box::pin(is_ahead(&Applier::new(client.clone(), COMPONENT), node, &report)).await {
        Ok(false) => StatusCode::NO_CONTENT,
        Ok(true) => StatusCode::CONFLICT,
        Err(error) => {
            tracing::warn!(node, why = chain(&error), "failed to check the versions of a node's site");
            StatusCode::SERVICE_UNAVAILABLE
        }
    }
}

/// Whether the node's site is ahead; records what is new.
async fn is_ahead(applier: &Applier, node: &str, report: &SiteVersions) -> Result<bool, ReleaseError> {
    let site = report.site.as_str();
    let registered =
        optional(applier.request(Method::GET, &format!("/api/v1/nodes/{}", escape(node)), None).await)?;
    if registered.as_ref().is_some_and(|registered| site_of(registered) != Some(site)) {
        // The versions are those of a site that the node has left.
        return Ok(false);
    }
    // The leader writes the ledger before the namespace, so with this order a change that is based on an old ledger fails.
    let path = format!("/api/v1/namespaces/{}", sites::namespace(site));
    let namespace = optional(applier.request(Method::GET, &path, None).await)?.unwrap_or_default();
    if site_of(&namespace).is_some_and(|bound| bound != site) {
        return Ok(false);
    }
    let mut ledger = Ledger::read(applier, site).await?;
    let annotations = namespace.pointer("/metadata/annotations").map(sampan_client::from_json::<Annotations>);
    let reported = without_running(applier, report, &ledger).await?;
    let mut plan =
        plan(&reported, report.records_runs, &ledger, &annotations.and_then(Result::ok).unwrap_or_default());
    if registered.is_none() {
        // Without its Node, nothing proves the node's site, so its report changes nothing.
        return Ok(plan.is_ahead);
    }
    for (release, stamp) in &plan.accepted {
        ledger.accept(applier, site, release, stamp).await?;
    }
    if plan.is_ahead && !plan.annotations.is_empty() && report.has_variables {
        let variables = format!("{path}/configmaps/{}", sites::VARIABLES);
        // Otherwise the site would catch up at once, with the defaults in place of its own settings.
        if optional(applier.request(Method::GET, &variables, None).await)?.is_none() {
            plan.annotations.insert(sites::HOLD.to_owned(), Some(LOST_VARIABLES.to_owned()));
        }
    }
    if !plan.annotations.is_empty() {
        annotate(applier, site, &namespace, &plan.annotations).await?;
        if plan.is_ahead {
            tracing::warn!(
                node,
                site,
                "a site has a newer version than the restored database; its nodes are not served"
            );
        }
    }
    Ok(plan.is_ahead)
}

/// The reported stamps, except those of versions that the database has without a stamp, as a backup of version 0.5 does.
async fn without_running(
    applier: &Applier,
    report: &SiteVersions,
    ledger: &Ledger,
) -> Result<BTreeMap<String, Stamp>, ReleaseError> {
    let mut reported = report.releases.clone();
    let namespace = sites::namespace(&report.site);
    for (release, stamp) in
        report.releases.iter().filter(|(release, _)| !ledger.knows(release)).take(MAX_AHEAD)
    {
        let path = format!("/apis/sampan.dev/v1/namespaces/{namespace}/sitereleases/{release}");
        let known = optional(applier.request(Method::GET, &path, None).await)?.unwrap_or_default();
        let running = known.pointer("/status/current/version").and_then(Value::as_str);
        if running.is_some_and(|running| compare_versions(running, &stamp.version).is_ge()) {
            reported.remove(release);
        }
    }
    Ok(reported)
}

/// Changes the annotations of the site's namespace, which is null if the site is newer than the backup.
async fn annotate(
    applier: &Applier,
    site: &str,
    namespace: &Value,
    annotations: &BTreeMap<String, Option<String>>,
) -> Result<(), ReleaseError> {
    let name = sites::namespace(site);
    let version = namespace.pointer("/metadata/resourceVersion");
    let (method, path) = match version {
        Some(_) => (Method::PATCH, format!("/api/v1/namespaces/{name}")),
        None => (Method::POST, "/api/v1/namespaces".to_owned()),
    };
    let metadata = json!({"name": name, "resourceVersion": version, "labels": {sites::LABEL: site}, "annotations": annotations});
    let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    applier.request(method, &path, Some(&object)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a:1` is the stamp with the ID `a` and the version 1, and `a:1?` one of a switch to that version.
    fn stamp(short: &str) -> Stamp {
        let (id, version) = short.split_once(':').unwrap();
        let stage = if version.ends_with('?') { Stage::Switching } else { Stage::Installed };
        Stamp { id: id.to_owned(), version: version.trim_end_matches('?').to_owned(), stage }
    }

    fn ledger(stamps: &[&str]) -> Ledger {
        let stamps = Vec::from_iter(stamps.iter().map(|short| stamp(short)));
        Ledger(json!({"data": {"shop": json!(stamps).to_string()}}))
    }

    #[test]
    fn a_site_is_ahead_only_with_a_higher_version_that_the_database_has_forgotten() {
        for (known, reported, expected) in [
            (&["a:1"][..], "b:2", true),
            (&[], "a:1", true),
            (&["a:1"], "a:1", false),
            // The site was rolled back or downgraded while the node was away.
            (&["a:1", "b:2", "c:1"], "b:2", false),
            // The version had failed before the backup, and has succeeded after it.
            (&["a:1", "b:2", "c:1"], "d:2", true),
            // The backup is from the middle of an update.
            (&["a:1", "b:2?"], "b:2?", false),
            (&["a:1", "b:2?"], "c:2", true),
            // The site has caught up.
            (&["a:1", "c:2"], "b:2", false),
            (&["a:1", "c:10"], "b:9", false),
        ] {
            let reported = BTreeMap::from([("shop".to_owned(), stamp(reported))]);
            let plan = plan(&reported, true, &ledger(known), &Annotations::new());
            assert_eq!(
                (plan.is_ahead, plan.annotations.len()),
                (expected, usize::from(expected)),
                "{known:?}"
            );
        }
    }

    #[test]
    fn all_nodes_of_a_site_wait_until_a_permission_names_its_version() {
        let (ahead, downgrade) = ("ahead.sampan.dev/shop", "downgrade.sampan.dev/shop");
        let unfinished = "unfinished.sampan.dev/shop";
        for (reported, annotations, changes, is_ahead, accepted) in [
            ("a:1", json!({ahead: "2"}), json!({}), true, 0),
            ("b:2", json!({ahead: "3"}), json!({}), true, 0),
            ("c:3", json!({ahead: "2", downgrade: "2"}), json!({ahead: "3"}), true, 0),
            ("b:2", json!({ahead: "2", downgrade: "true"}), json!({}), true, 0),
            ("b:2", json!({ahead: "2", downgrade: "2"}), json!({ahead: null, downgrade: null}), false, 1),
            ("b:2?", json!({}), json!({ahead: "2", unfinished: "2"}), true, 0),
            ("c:2", json!({ahead: "2", unfinished: "2"}), json!({unfinished: null}), true, 0),
            // A node that has missed the last updates does not use up the permission.
            ("b:2", json!({ahead: "3", downgrade: "3"}), json!({}), false, 1),
            ("a:1", json!({ahead: "3", downgrade: "3"}), json!({}), false, 0),
        ] {
            let reported = BTreeMap::from([("shop".to_owned(), stamp(reported))]);
            let plan =
                plan(&reported, true, &ledger(&["a:1"]), &serde_json::from_value(annotations).unwrap());
            assert_eq!(
                (json!(plan.annotations), plan.is_ahead, plan.accepted.len()),
                (changes, is_ahead, accepted)
            );
        }
    }
}
