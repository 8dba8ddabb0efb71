//! Claims that have lost their volumes, or whose volumes are on machines that are gone.

use sampan_volumes::names::VOLUME_NODE;
use serde_json::Value;

use super::fields::{annotation, name_of, problem, text};
use crate::Severity::{Failed, NotReady};
use crate::inspection::Relation;
use crate::{Inspection, ObjectName, Problem};

pub(crate) fn claim(inspection: &mut Inspection, claim: &Value) {
    if text(claim, "/status/phase") != "Lost" {
        return;
    }
    let message = format!("its volume {} is lost", text(claim, "/spec/volumeName"));
    let cure = "delete the claim and create it again: it gets the directory that 'sampan volume ls' lists under its name, \
                and 'sampan snapshot restore --claim' can fill it";
    inspection.report(problem(name_of(claim), Failed, "ClaimLost", message, cure.to_owned()), Relation::None);
}

pub(crate) fn volume(inspection: &mut Inspection, volume: &Value) {
    if text(volume, "/status/phase") != "Bound" {
        return;
    }
    let Some(holder) = annotation(volume, VOLUME_NODE) else { return };
    let claim = ObjectName {
        api_version: "v1".to_owned(),
        kind: "PersistentVolumeClaim".to_owned(),
        namespace: text(volume, "/spec/claimRef/namespace").to_owned(),
        name: text(volume, "/spec/claimRef/name").to_owned(),
    };
    inspection.holders.push((claim, holder.to_owned()));
}

/// Reports the claims that keep their pods from running anywhere. An outage of a whole site is no fault of a claim.
pub(crate) fn report_stranded(inspection: &mut Inspection) {
    for (claim, holder) in std::mem::take(&mut inspection.holders) {
        let site = inspection.site_of_namespace(&claim.namespace);
        let has_neighbour =
            |site| inspection.nodes.values().any(|node| node.is_online && node.site.as_ref() == site);
        let state = match inspection.nodes.get(&holder) {
            Some(node) if site.is_none() || node.site.as_ref() == site => {
                // An autonomous node without a site is often away, and has no neighbours.
                let is_alone = node.is_autonomous && node.site.is_none();
                if !inspection.is_offline(&holder) || is_alone || !has_neighbour(node.site.as_ref()) {
                    continue;
                }
                "is offline"
            }
            _ if site.is_some() => "is not at the site any more",
            _ => "is gone",
        };
        let message = format!("its volume is on node {holder}, which {state}");
        let cure = format!("if that machine is gone for good, run 'sampan node replace {holder} NEW-NODE'");
        let since = inspection.nodes.get(&holder).filter(|node| !node.is_online).and_then(|node| node.since);
        inspection.report(
            Problem { since, ..problem(claim, NotReady, "ClaimStranded", message, cure) },
            Relation::None,
        );
    }
}
