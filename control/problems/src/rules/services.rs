//! Load balancers without an address, and node ports that two Services have.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use sampan_api::sites::SHARED_LABEL;
use serde_json::Value;

use super::fields::{after, items, name_of, problem, text, time};
use crate::Severity::Warning;
use crate::inspection::Relation;
use crate::{Inspection, Problem};

/// How long a new Service may wait for its address.
const GRACE: SignedDuration = SignedDuration::from_secs(5);

pub(crate) fn service(inspection: &mut Inspection, service: &Value) {
    let labels = service.pointer("/metadata/labels");
    let is_shared = labels.and_then(|labels| labels.get(SHARED_LABEL)).is_some_and(|value| value == "true");
    let ports = items(service, "/spec/ports").iter().filter_map(|port| port.get("nodePort")?.as_i64());
    for port in ports.collect::<BTreeSet<_>>() {
        inspection.node_ports.entry(port).or_default().push((name_of(service), is_shared));
    }

    let is_balanced =
        text(service, "/spec/type") == "LoadBalancer" && text(service, "/spec/loadBalancerClass").is_empty();
    if !is_balanced || !items(service, "/status/loadBalancer/ingress").is_empty() {
        return;
    }
    let created = time(service, "/metadata/creationTimestamp");
    if !inspection.has_passed(after(created.unwrap_or_default(), GRACE)) {
        return;
    }
    let cure = match text(service, "/spec/loadBalancerIP") {
        "" => {
            "it needs a free address of --load-balancer-range, or without that flag a ready node".to_owned()
        }
        address => format!(
            "{address} must be in --load-balancer-range, and no other Service of its site or of the centre may have it"
        ),
    };
    let message = "its load balancer has no address".to_owned();
    let found = Problem {
        since: created,
        ..problem(name_of(service), Warning, "LoadBalancerPending", message, cure)
    };
    inspection.report(found, Relation::Runs);
}

/// Reports the Services whose node ports meet on a node. The API refuses that, but a namespace may have changed its site since.
pub(crate) fn report_conflicts(inspection: &mut Inspection) {
    // Without the namespaces, all Services would seem central.
    if !inspection.has_namespaces {
        return;
    }
    for (port, mut holders) in std::mem::take(&mut inspection.node_ports) {
        holders.sort();
        let mut by_site: BTreeMap<Option<String>, Vec<_>> = BTreeMap::new();
        for (service, is_shared) in &holders {
            let site = if *is_shared { None } else { inspection.site_of_namespace(&service.namespace) };
            by_site.entry(site.cloned()).or_default().push(service);
        }
        for (site, services) in by_site {
            // A central Service needs its port for itself.
            let rivals = if site.is_some() {
                services.clone()
            } else {
                holders.iter().map(|(service, _)| service).collect()
            };
            let Some(&first) = services.first() else { continue };
            let Some(rival) = rivals.iter().find(|rival| **rival != first) else { continue };
            let message = format!("{rival} has its node port {port} too");
            let cure = "give one of them another nodePort".to_owned();
            inspection
                .report(problem(first.clone(), Warning, "NodePortConflict", message, cure), Relation::None);
        }
    }
}
