//! Turns objects into problems. Pure.
//!
//! Objects pass one at a time and in any order, and only a few facts stay of each. Two rules relate them at the end:
//!
//! - What runs on an offline node or at an offline site is not judged, since its status is out of date.
//! - A workload is named only if none of its pods is.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde_json::Value;

use crate::rules::fields::{name_of, site_of, text};
use crate::rules::nodes::NodeFacts;
use crate::rules::schedules::Schedules;
use crate::rules::{backups, claims, credentials, nodes, pods, releases, services};
use crate::{Machine, ObjectName, Problem, Severity};

/// The most problems that are kept of one kind of object. A fleet's outage must not take the server's memory.
const MAX_PER_KIND: usize = 1000;
/// The most characters of a message.
const MAX_MESSAGE: usize = 1000;

/// The problems of these objects, the worst first. Each object needs its `kind`.
pub fn problems<'a>(objects: impl IntoIterator<Item = &'a Value>, now: Timestamp) -> Vec<Problem> {
    let mut inspection = Inspection::new(now);
    objects.into_iter().for_each(|object| inspection.add(object));
    inspection.finish()
}

/// What else a problem depends on.
#[derive(Debug)]
pub(crate) enum Relation {
    /// Nothing.
    None,
    /// It is of something that runs, so its node and its site must be online.
    Runs,
    /// The same for a workload, none of whose pods may be named.
    Workload,
    /// It is one of a kubelet's own conditions of a Node, for which no Machine may speak.
    Condition,
}

/// [`problems`] for objects that are not in memory at the same time.
#[derive(Debug)]
pub struct Inspection {
    pub(crate) now: Timestamp,
    found: Vec<(Problem, Relation)>,
    /// How many problems each kind of object has, with those that are not kept.
    counts: BTreeMap<String, usize>,
    /// The same for the problems of what seems to be offline. Most of them are dropped, so they must not displace others.
    offline_counts: BTreeMap<String, usize>,
    /// Whether each site has a node that is online, as far as the nodes have been added.
    pub(crate) is_site_online: BTreeMap<String, bool>,
    deadline: Option<Timestamp>,
    pub(crate) nodes: BTreeMap<String, NodeFacts>,
    /// The site of each namespace that has one.
    sites: BTreeMap<String, String>,
    pub(crate) has_namespaces: bool,
    /// The name of the process's own machine.
    pub(crate) own: Option<String>,
    /// The namespace, kind and name of each controller that has a pod with a problem.
    pub(crate) owners: BTreeSet<(String, String, String)>,
    /// The node that has the volume of each claim.
    pub(crate) holders: Vec<(ObjectName, String)>,
    pub(crate) schedules: Schedules,
    /// The Services that have each node port, and whether each is shared.
    pub(crate) node_ports: BTreeMap<i64, Vec<(ObjectName, bool)>>,
}

impl Inspection {
    /// An inspection at this time.
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        Self {
            now,
            found: Vec::new(),
            counts: BTreeMap::new(),
            offline_counts: BTreeMap::new(),
            is_site_online: BTreeMap::new(),
            deadline: None,
            nodes: BTreeMap::new(),
            sites: BTreeMap::new(),
            has_namespaces: false,
            own: None,
            owners: BTreeSet::new(),
            holders: Vec::new(),
            schedules: Schedules::default(),
            node_ports: BTreeMap::new(),
        }
    }

    /// Judges an object. Kinds without a rule are ignored.
    pub fn add(&mut self, object: &Value) {
        match text(object, "/kind") {
            "Node" => nodes::node(self, object),
            Machine::KIND => nodes::machine(self, object),
            "Namespace" => {
                self.has_namespaces = true;
                self.sites.extend(site_of(object).map(|site| (name_of(object).name, site.to_owned())));
                releases::namespace(self, object);
            }
            // What is being deleted is not expected to work.
            _ if object.pointer("/metadata/deletionTimestamp").is_some_and(Value::is_string) => {}
            "Pod" => pods::pod(self, object),
            "Deployment" | "StatefulSet" | "DaemonSet" => pods::workload(self, object),
            "Job" => Schedules::job(self, object),
            "CronJob" => Schedules::cron_job(self, object),
            "PersistentVolumeClaim" => claims::claim(self, object),
            "PersistentVolume" => claims::volume(self, object),
            "Service" => services::service(self, object),
            "Secret" => credentials::secret(self, object),
            "CertificateList" => credentials::users(self, object),
            "Release" | "SiteRelease" => releases::release(self, object),
            "SnapshotSchedule" => backups::schedule(self, object),
            _ => {}
        }
    }

    /// The next time at which the same objects have other problems.
    #[must_use]
    pub fn deadline(&self) -> Option<Timestamp> {
        self.deadline
    }

    /// The problems, the worst first.
    #[must_use]
    pub fn finish(mut self) -> Vec<Problem> {
        // The API may not know yet that this process runs.
        if let Some(own) = self.own.as_ref().and_then(|own| self.nodes.get_mut(own)) {
            own.is_online = true;
        }
        claims::report_stranded(&mut self);
        Schedules::report(&mut self);
        services::report_conflicts(&mut self);
        nodes::report_offline(&mut self);

        let mut found = std::mem::take(&mut self.found);
        for (problem, _) in &mut found {
            let of_node = self.nodes.get(&problem.node).and_then(|node| node.site.as_ref());
            let site = of_node.or(self.sites.get(&problem.object.namespace));
            if let Some(site) = site {
                problem.site.clone_from(site);
            }
            pods::mention_cordon(&self, problem);
        }
        let offline_sites = nodes::offline_sites(&self.nodes);
        found.retain(|(problem, relation)| {
            let is_offline = offline_sites.contains(problem.site.as_str()) || self.is_offline(&problem.node);
            match relation {
                Relation::None => true,
                Relation::Runs => !is_offline,
                Relation::Workload => !is_offline && !self.has_named_pod(&problem.object),
                Relation::Condition => self.own.as_ref() != Some(&problem.node),
            }
        });

        let mut problems: Vec<Problem> = found.into_iter().map(|(problem, _)| problem).collect();
        problems.extend(self.omissions());
        problems.sort_by(|a, b| order(a).cmp(&order(b)));
        problems
    }

    pub(crate) fn report(&mut self, mut problem: Problem, relation: Relation) {
        let is_offline =
            matches!(relation, Relation::Runs | Relation::Workload) && self.seems_offline(&problem);
        let counts = if is_offline { &mut self.offline_counts } else { &mut self.counts };
        let count = counts.entry(problem.object.kind.clone()).or_default();
        *count += 1;
        // The process's own objects decide on its health, and are few.
        if *count > MAX_PER_KIND && self.own.as_ref() != Some(&problem.node) {
            return;
        }
        if let Some((end, _)) = problem.message.char_indices().nth(MAX_MESSAGE) {
            problem.message.truncate(end);
        }
        self.found.push((problem, relation));
    }

    /// Whether a time has come. If not, it is a candidate for the deadline.
    pub(crate) fn has_passed(&mut self, time: Timestamp) -> bool {
        if time > self.now {
            self.deadline = Some(self.deadline.map_or(time, |earlier| earlier.min(time)));
        }
        time <= self.now
    }

    pub(crate) fn site_of_namespace(&self, namespace: &str) -> Option<&String> {
        self.sites.get(namespace)
    }

    pub(crate) fn is_offline(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| !node.is_online)
    }

    /// Whether the node or the site of a problem is offline, by the objects so far.
    fn seems_offline(&self, problem: &Problem) -> bool {
        let site = self.sites.get(&problem.object.namespace);
        self.is_offline(&problem.node) || site.and_then(|site| self.is_site_online.get(site)) == Some(&false)
    }

    fn has_named_pod(&self, workload: &ObjectName) -> bool {
        self.owners.contains(&(workload.namespace.clone(), workload.kind.clone(), workload.name.clone()))
    }

    fn omissions(&self) -> impl Iterator<Item = Problem> {
        let overfull = self.counts.iter().filter(|(_, count)| **count > MAX_PER_KIND);
        overfull.map(|(kind, count)| {
            crate::collect::incomplete(
                kind,
                Severity::Warning,
                &format!("only {MAX_PER_KIND} of {count} problems are listed"),
            )
        })
    }
}

/// Within a severity, the problems with the most specific cures come first, and their effects last.
fn order(problem: &Problem) -> (Severity, u8, &ObjectName) {
    let layer = match problem.object.kind.as_str() {
        Machine::KIND | "Namespace" => 0,
        "PersistentVolumeClaim" => 1,
        "Node" => 2,
        _ => 3,
    };
    (problem.severity, layer, &problem.object)
}
