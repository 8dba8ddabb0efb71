//! Which session at the broker is a subscriber's, and what becomes of it when its pod ends. Pure.

use sampan_cri::{Owner, PodRef, Succession};
use sampan_mqtt_delivery::subscriptions::is_shared;
use serde::{Deserialize, Serialize};

/// The seconds for which a broker keeps a session without a connection.
const LASTING_EXPIRY: u32 = 30 * 86_400;
/// The same for a Job, and for a replica of a group whose share would wait for a node that may never return.
const LIMITED_EXPIRY: u32 = 86_400;
/// The same after a Job's pod was deleted. It outlasts the longest pause before a Job replaces a pod.
const ENDED_JOB_EXPIRY: u32 = 15 * 60;
/// The characters of the suffixes that controllers add to the names of pods.
const SUFFIX_ALPHABET: &str = "bcdfghjklmnpqrstvwxz2456789";

/// Who subscribes.
pub(crate) struct Client<'a> {
    /// The pod.
    pub pod: PodRef,
    /// Its controller.
    pub owner: Option<&'a Owner>,
    /// Whether version 0.4 has run the pod on this node.
    pub is_inherited: bool,
    /// The container's name.
    pub container: &'a str,
    /// The name and the quality of service of a trigger of a Spin application.
    pub spin_trigger: Option<(&'a str, &'a str)>,
}

/// How a workload replaces its pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Workload {
    Deployment,
    DaemonSet,
    Job,
    /// A ReplicaSet or a ReplicationController.
    Replicas,
    /// The successor has the same name, as in a StatefulSet.
    Named,
}

/// How a client ID relates to the pods of its workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Naming {
    /// The successor has the same, on any node.
    Stable,
    /// It is the default of one pod. A successor on the same node takes it over.
    Generated,
    /// The user has chosen one for each pod.
    PerPod,
}

/// See the module's description.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    /// What the subscriber has in common with its successors: `NAMESPACE/KIND/NAME/CONTAINER`.
    pub family: String,
    /// The client ID, unless the subscriber takes over that of a predecessor.
    pub client_id: String,
    /// See [`Naming`].
    pub naming: Naming,
    /// The default for the seconds that the session lasts without a connection.
    pub expiry: u32,
    /// Whether it has a shared subscription.
    pub is_shared: bool,
    workload: Workload,
}

/// The other subscribers of the node, as one that ends sees them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Neighbours {
    /// One waits for the same session.
    pub has_waiter: bool,
    /// One has the same shared subscriptions in another session, and would take all its messages.
    pub has_member: bool,
    /// One of the same workload has another session.
    pub has_sibling: bool,
}

/// What a subscriber that stops does with its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Parting {
    /// It keeps it, for a container on this node.
    Pause,
    /// It keeps it, for a pod that may run on another node.
    Move,
    /// It unsubscribes, handles the rest, and ends it.
    Leave,
}

impl Identity {
    /// `chosen`: the user's client ID.
    pub(super) fn new(client: &Client<'_>, chosen: Option<&str>, filters: &[String]) -> Self {
        let pod = &client.pod;
        let is_shared = filters.iter().any(|filter| is_shared(filter));
        let workload = match client.owner.map(|owner| owner.kind.as_str()) {
            Some("Deployment") => Workload::Deployment,
            Some("DaemonSet") => Workload::DaemonSet,
            Some("Job") => Workload::Job,
            Some("ReplicaSet" | "ReplicationController") => Workload::Replicas,
            _ => Workload::Named,
        };
        let owner = if workload == Workload::Named { None } else { client.owner };
        let (kind, name) = owner.map_or(("Pod", &pod.name), |owner| (owner.kind.as_str(), &owner.name));
        let (default, naming) = match workload {
            Workload::Named => (name.as_str(), Naming::Stable),
            Workload::Deployment if !is_shared => (name.as_str(), Naming::Stable),
            _ => (pod.name.as_str(), Naming::Generated),
        };
        let default = if client.is_inherited { name_in_0_4(&pod.name, filters) } else { default };
        let (id, naming) = match chosen {
            None => (format!("{}.{default}.{}", pod.namespace, client.container), naming),
            Some(id) if id.contains(&pod.uid) || (owner.is_some() && id.contains(&pod.name)) => {
                (id.to_owned(), Naming::PerPod)
            }
            Some(id) => (id.to_owned(), Naming::Stable),
        };
        let suffix = client.spin_trigger.map(|(name, _)| format!(".{name}")).unwrap_or_default();
        let is_limited = workload == Workload::Job || (is_shared && naming != Naming::Stable);
        Self {
            family: format!("{}/{kind}/{name}/{}{suffix}", pod.namespace, client.container),
            client_id: id + &suffix,
            naming,
            expiry: if is_limited { LIMITED_EXPIRY } else { LASTING_EXPIRY },
            is_shared,
            workload,
        }
    }

    /// Whether the pod's successor has another client ID, unless it runs on the same node.
    pub(super) fn is_per_pod(&self) -> bool {
        self.naming != Naming::Stable
    }

    /// Decides the end of a pod. A session that nobody continues would keep its share of a group's messages, but the
    /// group's last session must stay, because a broker keeps nothing for a group without one.
    pub(super) fn parting(&self, succession: Succession, neighbours: Neighbours) -> Parting {
        let is_per_pod = self.is_per_pod();
        let has_own_session = is_per_pod || matches!(self.workload, Workload::Named | Workload::DaemonSet);
        match succession {
            _ if neighbours.has_waiter => Parting::Pause,
            _ if neighbours.has_member => Parting::Leave,
            Succession::ThisNode => Parting::Pause,
            Succession::Peers if self.is_shared && has_own_session => Parting::Leave,
            Succession::Peers if is_per_pod && self.workload == Workload::Deployment => Parting::Leave,
            _ if self.workload == Workload::DaemonSet => Parting::Pause,
            Succession::Unknown if self.is_shared && is_per_pod => Parting::Leave,
            _ => Parting::Move,
        }
    }

    /// The seconds for which the session of a deleted pod is kept, if they are fewer than before.
    pub(super) fn final_expiry(&self) -> Option<u32> {
        if self.workload == Workload::Job && self.is_per_pod() { Some(ENDED_JOB_EXPIRY) } else { None }
    }
}

/// The middle part of the client ID that version 0.4 gave a pod: it took two generated suffixes for a Deployment's.
fn name_in_0_4<'a>(pod: &'a str, filters: &[String]) -> &'a str {
    if filters.iter().any(|filter| is_shared(filter)) {
        return pod;
    }
    let deployment = without_suffix(pod, 5..=5).and_then(|owner| without_suffix(owner, 5..=10));
    deployment.unwrap_or(pod)
}

/// A name without its generated suffix, if it has one of such a length.
fn without_suffix(name: &str, length: std::ops::RangeInclusive<usize>) -> Option<&str> {
    let (rest, suffix) = name.rsplit_once('-')?;
    let is_generated = length.contains(&suffix.len()) && suffix.chars().all(|c| SUFFIX_ALPHABET.contains(c));
    if is_generated { Some(rest) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str = "alarm-bcdfghjklm-x7k2p";
    const GROUP: &str = "$share/all/a";

    fn client<'a>(owner: Option<&'a Owner>) -> Client<'a> {
        let pod = PodRef { namespace: "plant".into(), name: POD.into(), uid: "1234-uid".into() };
        Client { pod, owner, is_inherited: false, container: "c", spin_trigger: None }
    }

    fn identity(kind: &str, filter: &str, chosen: Option<&str>) -> Identity {
        let owner = Owner { kind: kind.into(), name: "heat".into() };
        let owner = if kind.is_empty() { None } else { Some(&owner) };
        Identity::new(&client(owner), chosen, &[filter.to_owned()])
    }

    #[test]
    fn the_client_id_follows_from_the_owner_and_not_from_the_shape_of_the_name() {
        let own = format!("plant.{POD}.c");
        let site = format!("site7-{POD}");
        for (kind, filter, chosen, id, naming, expiry) in [
            ("", "a", None, own.as_str(), Naming::Stable, LASTING_EXPIRY),
            ("StatefulSet", GROUP, None, &own, Naming::Stable, LASTING_EXPIRY),
            ("Deployment", "a", None, "plant.heat.c", Naming::Stable, LASTING_EXPIRY),
            ("Deployment", GROUP, None, &own, Naming::Generated, LIMITED_EXPIRY),
            ("DaemonSet", "a", None, &own, Naming::Generated, LASTING_EXPIRY),
            ("Job", "a", None, &own, Naming::Generated, LIMITED_EXPIRY),
            ("Deployment", GROUP, Some("mine"), "mine", Naming::Stable, LASTING_EXPIRY),
            ("Deployment", GROUP, Some(site.as_str()), &site, Naming::PerPod, LIMITED_EXPIRY),
            ("StatefulSet", "a", Some(&site), &site, Naming::Stable, LASTING_EXPIRY),
        ] {
            let found = identity(kind, filter, chosen);
            assert_eq!(
                (found.client_id.as_str(), found.naming, found.expiry),
                (id, naming, expiry),
                "{kind}"
            );
        }
    }

    #[test]
    fn a_pod_that_version_0_4_has_run_keeps_its_client_id() {
        let inherited = Client { is_inherited: true, ..client(None) };
        assert_eq!(Identity::new(&inherited, None, &["a".into()]).client_id, "plant.alarm.c");
        assert_eq!(Identity::new(&inherited, None, &[GROUP.into()]).client_id, format!("plant.{POD}.c"));
    }

    #[test]
    fn a_session_ends_only_if_others_take_its_share_or_nobody_could_continue_it() {
        use Parting::{Leave, Move, Pause};
        for (kind, filter, chosen, expected) in [
            ("Deployment", "a", None, [Pause, Move, Move]),
            ("Deployment", "a", Some(POD), [Pause, Leave, Move]),
            ("Deployment", GROUP, None, [Pause, Leave, Leave]),
            ("Deployment", GROUP, Some("mine"), [Pause, Move, Move]),
            ("StatefulSet", "a", None, [Pause, Move, Move]),
            ("StatefulSet", GROUP, None, [Pause, Leave, Move]),
            ("DaemonSet", "a", None, [Pause, Pause, Pause]),
            ("DaemonSet", GROUP, None, [Pause, Leave, Pause]),
            ("Job", GROUP, None, [Pause, Leave, Leave]),
        ] {
            let identity = identity(kind, filter, chosen);
            let alone = Neighbours::default();
            let successions = [Succession::ThisNode, Succession::Peers, Succession::Unknown];
            assert_eq!(successions.map(|it| identity.parting(it, alone)), expected, "{kind} {filter}");
            assert_eq!(
                identity.parting(Succession::ThisNode, Neighbours { has_member: true, ..alone }),
                Leave
            );
            assert_eq!(identity.parting(Succession::Peers, Neighbours { has_waiter: true, ..alone }), Pause);
        }
    }
}
