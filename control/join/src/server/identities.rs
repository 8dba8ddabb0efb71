//! Which key owns which name. A name is given to the first key that enrols with it, and is free
//! again when the Node is deleted, or the member is removed.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use sampan_api::status::Status;
use sampan_pki::MachineRole;
use sampan_store::{Compare, Op};
use serde::{Deserialize, Serialize};

use super::records::{self, Record, Records};
use crate::KeyId;
use crate::RefusalCause;

pub(crate) const PREFIX: &str = "/sampan/identities/";
pub(crate) const REMOVED: &str = "/sampan/removed/";
pub(super) const NODES: &str = "/registry/core/nodes/";
/// A node that has just enrolled has no Node object yet; its name is not free for that.
const REGISTRATION: SignedDuration = SignedDuration::from_mins(2);
/// How often a write is tried again after a conflict with another one.
const ATTEMPTS: usize = 16;

/// The owner of a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// Its key.
    pub(crate) key: KeyId,
    /// `host:port` each, where it was reached last.
    pub(crate) addresses: Vec<String>,
    /// When it was given the name, in seconds since 1970.
    pub(crate) since: i64,
    /// Which generation of the cluster's authorities it trusts, as it last reported.
    pub(crate) generation: u64,
}

impl Identity {
    /// Whether the machine joined so recently that it may not be registered as a member or node yet.
    pub(crate) fn is_new(&self, now: Timestamp) -> bool {
        now.as_second().saturating_sub(self.since) < REGISTRATION.as_secs()
    }
}

/// A key that is not wanted any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removed {
    /// The name that it had.
    pub(crate) name: String,
    /// When it was removed, in seconds since 1970.
    pub(crate) at: i64,
}

/// A machine that asks for names.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applicant<'a> {
    pub(crate) name: &'a str,
    pub(crate) roles: &'a [MachineRole],
    pub(crate) key: KeyId,
    pub(crate) addresses: &'a [String],
    /// Which generation of the cluster's authorities it is known to have.
    pub(crate) holds: u64,
}

/// What the machine proves beside its key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Proof {
    /// Nothing more is needed: it is this server itself, or it showed a token or certificates of ours.
    Key,
    /// Nothing: the name must be its already.
    Known,
}

/// Why a machine does not get a name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(
        "this machine's key was removed from the cluster on {at} (as {name:?}); to join again, an agent is started with a new --token, a server with an empty --data-dir as well"
    )]
    Removed { name: String, at: Timestamp },
    #[error(
        "the node name {0:?} belongs to another machine's key; delete that Node first ('kubectl delete node {0}'), or choose another --node-name; agents with the same host name need --with-node-id"
    )]
    NodeTaken(String),
    #[error(
        "the node name {0:?} was given to another machine's key a moment ago; choose another --node-name; agents with the same host name need --with-node-id; if that machine is gone, 'sampan node remove {0}' frees the name"
    )]
    NodeJustTaken(String),
    #[error(
        "the server name {0:?} belongs to another machine's key; remove that member first ('sampan member remove {0}'), or choose another --node-name"
    )]
    ServerTaken(String),
    #[error(
        "the node name {0:?} belongs to another machine's key, that of a server; choose another --node-name"
    )]
    NodeOfServer(String),
    #[error("this machine's key is not known as {0:?} here; join with a new token")]
    Unknown(String),
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        let message = refusal.to_string();
        match refusal {
            Refusal::Removed { .. } => Status::failure(403, "Forbidden", message),
            Refusal::NodeTaken(_)
            | Refusal::NodeJustTaken(_)
            | Refusal::NodeOfServer(_)
            | Refusal::ServerTaken(_) => RefusalCause::NameTaken.status(message),
            Refusal::Unknown(_) => Status::failure(401, "Unauthorized", message),
        }
    }
}

/// What is known about a name and a key.
#[derive(Clone, Debug, Default)]
struct NameRecords {
    owner: Option<Identity>,
    removed: Option<Removed>,
    /// Whether there is a Node object of the name.
    registered: bool,
    /// The key of the server of the name.
    server: Option<KeyId>,
}

/// Whether a key may have a name.
fn check_name_ownership(
    role: MachineRole,
    name: &str,
    key: KeyId,
    known: &NameRecords,
    now: Timestamp,
) -> Result<(), Refusal> {
    if let Some(removed) = &known.removed {
        let at = Timestamp::from_second(removed.at).unwrap_or_default();
        return Err(Refusal::Removed { name: removed.name.clone(), at });
    }
    let Some(owner) = known.owner.as_ref().filter(|owner| owner.key != key) else { return Ok(()) };
    match role {
        MachineRole::Server => Err(Refusal::ServerTaken(name.to_owned())),
        // A server needs its node name at each start, also if it runs no pods or its Node was deleted.
        MachineRole::Node if known.server == Some(owner.key) => Err(Refusal::NodeOfServer(name.to_owned())),
        MachineRole::Node if known.registered => Err(Refusal::NodeTaken(name.to_owned())),
        MachineRole::Node if owner.is_new(now) => Err(Refusal::NodeJustTaken(name.to_owned())),
        MachineRole::Node => Ok(()),
    }
}

/// Keeps identities.
pub(crate) struct Identities {
    records: Records,
}

impl Identities {
    pub(crate) fn new(records: Records) -> Self {
        Self { records }
    }

    /// Gives a machine its names, all or none; it keeps those that it has already.
    pub(crate) async fn admit(
        &self,
        machine: &Applicant<'_>,
        proof: Proof,
        now: Timestamp,
    ) -> Result<(), Status> {
        for _ in 0..ATTEMPTS {
            let observed = self.observe(machine).await?;
            let (compares, changes) = plan(machine, proof, &observed, now)?;
            if changes.is_empty() || self.records.change(compares, changes).await? {
                return Ok(());
            }
        }
        Err(Status::unavailable("failed to store the machine's names; try again"))
    }

    /// The records on which [`plan`] decides.
    pub(crate) async fn observe(&self, machine: &Applicant<'_>) -> Result<Vec<Record>, Status> {
        let mut keys = vec![
            format!("{REMOVED}{}", machine.key),
            format!("{NODES}{}", machine.name),
            key(MachineRole::Server, machine.name),
        ];
        keys.extend(machine.roles.iter().map(|role| key(*role, machine.name)));
        self.records.read(&keys).await
    }

    /// The owner of a name.
    pub(crate) async fn owner(&self, role: MachineRole, name: &str) -> Result<Option<Identity>, Status> {
        self.records.read_one(&key(role, name)).await?.get()
    }

    /// Whether this server knows a machine's key under all of its names.
    pub(crate) async fn is_known(&self, machine: &Applicant<'_>) -> Result<bool, Status> {
        for role in machine.roles {
            let owner: Option<Identity> = self.records.peek(&key(*role, machine.name)).await?;
            if owner.is_none_or(|owner| owner.key != machine.key) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fails where a key was removed; the error has the name that it had.
    pub(crate) async fn check_not_removed(&self, key: KeyId) -> Result<(), Status> {
        let removed: Option<Removed> = self.records.read_one(&format!("{REMOVED}{key}")).await?.get()?;
        match removed {
            None => Ok(()),
            Some(Removed { name, at }) => {
                Err(Refusal::Removed { name, at: Timestamp::from_second(at).unwrap_or_default() }.into())
            }
        }
    }

    /// Refuses a machine's key from now on, and frees its name.
    pub(crate) async fn remove(
        &self,
        role: MachineRole,
        name: &str,
        owner: KeyId,
        now: Timestamp,
    ) -> Result<(), Status> {
        for _ in 0..ATTEMPTS {
            let record = self.records.read_one(&key(role, name)).await?;
            let removed = Removed { name: name.to_owned(), at: now.as_second() };
            let mut changes = vec![records::put(&format!("{REMOVED}{owner}"), &removed)?];
            if record.get::<Identity>()?.is_some_and(|found| found.key == owner) {
                changes.push(records::delete(&record.key));
                if role == MachineRole::Node {
                    changes.extend([super::labels::delete(name), super::sites::forget_certified(name)]);
                }
            }
            if self.records.change(vec![record.unchanged()], changes).await? {
                return Ok(());
            }
        }
        Err(Status::unavailable("failed to record the removal of the machine's key; try again"))
    }

    /// Records which authorities a machine trusts.
    pub(crate) async fn acknowledge(
        &self,
        role: MachineRole,
        name: &str,
        generation: u64,
    ) -> Result<(), Status> {
        for _ in 0..ATTEMPTS {
            let record = self.records.read_one(&key(role, name)).await?;
            let Some(mut found) = record.get::<Identity>()? else { return Ok(()) };
            if found.generation == generation {
                return Ok(());
            }
            found.generation = generation;
            let change = records::put(&record.key, &found)?;
            if self.records.change(vec![record.unchanged()], vec![change]).await? {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Records which authorities a server trusts, which may be a node as well.
    pub(crate) async fn acknowledge_server(&self, name: &str, generation: u64) -> Result<(), Status> {
        let Some(server) = self.owner(MachineRole::Server, name).await? else { return Ok(()) };
        self.acknowledge(MachineRole::Server, name, generation).await?;
        match self.owner(MachineRole::Node, name).await? {
            Some(node) if node.key == server.key => {
                self.acknowledge(MachineRole::Node, name, generation).await
            }
            _ => Ok(()),
        }
    }

    /// The names of all Node objects.
    pub(crate) async fn registered(&self) -> Result<BTreeSet<String>, Status> {
        self.records.names(NODES).await
    }

    /// All machines of a role, by name.
    pub(crate) async fn all(&self, role: MachineRole) -> Result<Vec<(String, Identity)>, Status> {
        self.records.list(&key(role, "")).await
    }
}

/// The changes that give a machine its names, and what they rest on; none where it has them.
pub(crate) fn plan(
    machine: &Applicant<'_>,
    proof: Proof,
    observed: &[Record],
    now: Timestamp,
) -> Result<(Vec<Compare>, Vec<Op>), Status> {
    let [removed, node, server, owners @ ..] = observed else { return Ok((Vec::new(), Vec::new())) };
    let server = server.get::<Identity>()?.map(|server| server.key);
    let mut changes = Vec::new();
    for (role, record) in machine.roles.iter().zip(owners) {
        let known =
            NameRecords { owner: record.get()?, removed: removed.get()?, registered: node.exists(), server };
        check_name_ownership(*role, machine.name, machine.key, &known, now)?;
        let own = known.owner.filter(|owner| owner.key == machine.key);
        if own.is_none() && matches!(proof, Proof::Known) {
            return Err(Refusal::Unknown(machine.name.to_owned()).into());
        }
        let next = Identity {
            key: machine.key,
            addresses: machine.addresses.to_vec(),
            since: own.as_ref().map_or(now.as_second(), |own| own.since),
            generation: own.as_ref().map_or(0, |own| own.generation).max(machine.holds),
        };
        if own.as_ref() != Some(&next) {
            changes.push(records::put(&record.key, &next)?);
        }
    }
    Ok((observed.iter().map(Record::unchanged).collect(), changes))
}

/// Whether a key already has all the names that were observed.
pub(crate) fn owns_all(key: KeyId, observed: &[Record]) -> Result<bool, Status> {
    let [_, _, _, owners @ ..] = observed else { return Ok(false) };
    for record in owners {
        if record.get::<Identity>()?.is_none_or(|owner| owner.key != key) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn key(role: MachineRole, name: &str) -> String {
    let role = match role {
        MachineRole::Server => "server",
        MachineRole::Node => "node",
    };
    format!("{PREFIX}{role}/{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(key: u8, since: i64) -> Option<Identity> {
        Some(Identity { key: KeyId([key; 32]), addresses: Vec::new(), since, generation: 0 })
    }

    #[test]
    fn a_name_is_for_one_key_while_it_is_in_use() {
        let own = KeyId([1; 32]);
        let now = Timestamp::from_second(10_000).unwrap();
        let taken = |refusal: fn(String) -> Refusal| Err(refusal("n".to_owned()));
        let cases = [
            (MachineRole::Node, NameRecords::default(), Ok(())),
            (MachineRole::Node, NameRecords { registered: true, ..NameRecords::default() }, Ok(())),
            (
                MachineRole::Node,
                NameRecords { owner: owner(1, 0), registered: true, ..NameRecords::default() },
                Ok(()),
            ),
            (
                MachineRole::Node,
                NameRecords { owner: owner(2, 0), registered: true, ..NameRecords::default() },
                taken(Refusal::NodeTaken),
            ),
            (MachineRole::Node, NameRecords { owner: owner(2, 0), ..NameRecords::default() }, Ok(())),
            (
                MachineRole::Node,
                NameRecords { owner: owner(2, 9_990), ..NameRecords::default() },
                taken(Refusal::NodeJustTaken),
            ),
            (
                MachineRole::Server,
                NameRecords { owner: owner(2, 0), ..NameRecords::default() },
                taken(Refusal::ServerTaken),
            ),
            (
                MachineRole::Node,
                NameRecords { owner: owner(2, 0), server: Some(KeyId([2; 32])), ..NameRecords::default() },
                taken(Refusal::NodeOfServer),
            ),
            (MachineRole::Server, NameRecords { owner: owner(1, 0), ..NameRecords::default() }, Ok(())),
        ];
        for (role, known, expected) in cases {
            assert_eq!(check_name_ownership(role, "n", own, &known, now), expected, "{role:?} {known:?}");
        }
        let removed = Some(Removed { name: "old".into(), at: 5 });
        let known = NameRecords { owner: owner(1, 0), removed, registered: true, server: None };
        let refusal = check_name_ownership(MachineRole::Node, "n", own, &known, now).unwrap_err();
        assert!(
            refusal.to_string().contains("removed from the cluster on 1970-01-01T00:00:05Z"),
            "{refusal}"
        );
    }

    #[test]
    fn a_taken_name_has_its_cause() {
        for refusal in
            [Refusal::NodeTaken, Refusal::NodeJustTaken, Refusal::NodeOfServer, Refusal::ServerTaken]
        {
            let status = Status::from(refusal("n1".to_owned()));
            assert_eq!(RefusalCause::of(&status), Some(RefusalCause::NameTaken));
        }
    }
}
