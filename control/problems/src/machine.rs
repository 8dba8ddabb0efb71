//! What a server or an agent knows of itself and of its peers. It cannot be stored, since it may be the store or the link that
//! fails. So it enters the list as an object that is made for each request, with conditions like a Node's.

use serde_json::{Value, json};

/// A condition that only a process can report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// It is starting, stuck, or without a quorum, or its disk takes no writes.
    NotServing,
    /// An agent has no connection to a server.
    Disconnected,
    /// A workload for which it stands in lacks pods.
    PodsMissing,
    /// A file in a server's directory of manifests cannot be applied.
    ManifestNotApplied,
    /// An ended container still holds a unit of an embedding program's interface.
    InterfaceHeld,
    /// A file is damaged, and cannot be repaired.
    DataDamaged,
    /// A file was damaged, and is repaired.
    DataRepaired,
    /// A server does not respond to the leader.
    ServerUnreachable,
    /// A server's disk takes long for a sync.
    SlowDisk,
    /// The objects are near the database's quota.
    DatabaseNearQuota,
    /// Few subnets are left for new nodes.
    PodAddressesRunningOut,
}

impl Trouble {
    /// The type of its condition, which is the reason of its problem.
    #[must_use]
    pub fn reason(self) -> String {
        format!("{self:?}")
    }
}

/// The conditions of one machine.
#[derive(Clone, Debug)]
pub struct Machine {
    name: String,
    is_own: bool,
    conditions: Vec<Value>,
}

impl Machine {
    /// The kind of its object.
    pub const KIND: &'static str = "Machine";

    /// The machine of this process. Its conditions take the place of those of its Node, which may be out of date.
    #[must_use]
    pub fn own(name: &str) -> Self {
        Self { name: name.to_owned(), is_own: true, conditions: Vec::new() }
    }

    /// Another server.
    #[must_use]
    pub fn peer(name: &str) -> Self {
        Self { is_own: false, ..Self::own(name) }
    }

    /// Adds a condition that holds.
    pub fn report(&mut self, trouble: Trouble, message: &str) {
        self.conditions.push(json!({"type": trouble.reason(), "status": "True", "message": message}));
    }

    /// Adds a condition of its kubelet.
    pub fn add_condition(&mut self, condition: Value) {
        self.conditions.push(condition);
    }

    /// The object for an inspection.
    #[must_use]
    pub fn into_object(self) -> Value {
        json!({
            "kind": Self::KIND,
            "metadata": {"name": self.name},
            "status": {"isOwn": self.is_own, "conditions": self.conditions},
        })
    }
}
