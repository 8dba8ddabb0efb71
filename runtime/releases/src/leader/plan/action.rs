//! What a plan asks the shell to read or to do, and where the shell puts the results. Every action can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use sampan_bundle::HookEvent;
use sampan_manifests::{DataDeletion, Target};
use sampan_runs::Run;
use sampan_volumes::data::{self, PodName};
use sampan_volumes::directory::Directory;
use serde_json::Value;

use super::look::{Look, ReadyPods};
use super::supply::Supply;
use crate::model::calls::{guard, install, stamps};
use crate::model::package::{Package, Rendering};
use crate::model::serving::{Depth, Findings};
use crate::model::state::{Bundle, ClaimDirectory, ContainerLog, Input, Revision};

/// A revision with its objects. The default one has none.
#[derive(Clone, Default)]
pub(crate) struct Version {
    pub(crate) revision: Option<Revision>,
    pub(crate) rendering: Arc<Rendering>,
}

impl Deref for Version {
    type Target = Rendering;

    fn deref(&self) -> &Rendering {
        &self.rendering
    }
}

impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        self.revision == other.revision
    }
}

impl std::fmt::Debug for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.revision.as_ref().map_or("none", |revision| &revision.bundle.version))
    }
}

/// Something whose result a plan needs. Each has the field of [`Seen`] that its comment names.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Query {
    /// `versions`.
    Render(Revision),
    /// `versions`, for a revision that has not been accepted yet.
    RenderNew(Revision),
    /// `targets`: the address of each object, unless the API does not serve its kind.
    Resolve(Version),
    /// `packages`: a bundle's images.
    Images(Bundle),
    /// `nodes`: those on which the Release's pods may run.
    Nodes,
    /// `objects`: the object at a path of the API.
    Get(String),
    /// `claims`: the live claims, except those that are being deleted or end with a pod.
    Claims,
    /// `looks`.
    Look(Vec<Target>),
    /// `hooks`: the address and the live object of the hook at this position.
    Hook(Version, usize),
    /// `fits`: whether the live Job can become the object at this position without being replaced.
    Fits(Version, usize),
    /// `findings`.
    Inspect(Vec<Target>, Depth),
    /// `unconfirmed`: a node that does not confirm these pods.
    Confirm(ReadyPods),
    /// `missing`: those of these inputs that do not exist.
    Missing(BTreeSet<Input>),
    /// `holders`: the pods that hold updates, except on these nodes.
    Holders(BTreeSet<String>),
    /// `found`: records the objects that the first version takes over from others than the second.
    Snapshot(Version, Version),
    /// `has_inventory`: whether objects are recorded as the Release's.
    Inventory,
    /// `directories`: the directories of claims on a node, with their copies and what those have replaced.
    Directories(String),
    /// `changed_secrets`: a sentence for each live Secret that gets other values, also by the hooks of these events.
    ChangedSecrets(Version, [Option<HookEvent>; 2]),
    /// `changes_source`: whether a version would change how a Release gets its bundles.
    ChangesSource(Version),
    /// `kept`: the objects that pruning has kept.
    Kept,
    /// `images_in_use`.
    ImagesInUse,
    /// `logs`: the ends of the logs of these objects' failed pods.
    Logs(Vec<Target>),
    /// `supplies`: has each node do a task with the images that it needs.
    Distribute(Version, install::Task),
    /// `guards`: calls the site's nodes.
    CallGuards(guard::Task),
    /// `claim_tasks`: has a node work on the data of claims.
    CallClaims(String, data::Task),
    /// `unstamped`: gives the site's nodes the stamp of a version; those that have not taken it.
    SendStamp(String, stamps::Stage),
    /// `workload_left`: deletes the site's workloads and their pods; one that is not gone yet.
    RemoveWorkloads,
    /// `stopped`: deletes what would start the failed version's pods on these claims or of these writers, and these
    /// pods. `None` while a controller has not seen the rollback, or such a writer runs; else what nothing creates again.
    RemoveFailedPods(Vec<ClaimDirectory>, Vec<Target>),
    /// `has_policies`: gives StatefulSets their `whenScaled: Delete` back; whether all have it.
    RestorePolicies(Version),
}

/// Something that a plan needs done.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Effect {
    /// Fails unless the server has memory for an update to the first bundle from the second.
    CheckMemory(Bundle, Option<Bundle>),
    /// Records the variables as they were last read.
    StoreVariables,
    /// Fails unless the API would accept all objects and hooks of the first version in place of the second.
    DryRun(Version, Version),
    /// Records that the site has a version from now on.
    Stamp(String, stamps::Stage),
    /// Lets the nodes of a site that was ahead connect again.
    AdmitNodes,
    /// Prunes those objects of the second version that the first one displaces.
    Displace(Version, Version),
    /// Applies all objects but the Jobs.
    Apply(Version, Applying),
    /// Creates the Job at this position as a run.
    CreateJob(Version, usize, Run),
    /// Gives the live Job the changes of the object at this position.
    ChangeJob(Version, usize),
    DeleteJob(Target),
    /// Lets a Job's time to live count.
    MarkRecorded(Target),
    /// Creates those objects that hooks may need and that do not exist.
    CreatePrerequisites(Version),
    /// Creates the hook at this position, with the ID of its event's hooks, as a run.
    CreateHook(Version, usize, String, Run),
    /// Deletes the object of a hook, unless it takes data with it.
    DeleteHook(Target),
    /// Prunes what the first version does not have, except the hooks of the second.
    Prune(Version, Version, DataDeletion),
    /// Prunes what the failed version has added, and applies the snapshot with this key and all objects but the Jobs.
    Revert(Version, String),
    DeletePods(Vec<PodName>),
    /// Deletes the pods of a failed revision of StatefulSets: their controller waits for ever for such a pod to get ready.
    ReplaceStuckPods(Vec<Target>),
    /// Deletes the claims that StatefulSets have kept for a rollback.
    CompleteScaling(Vec<Target>),
    /// Deletes the records that the status does not refer to.
    CollectRecords,
}

/// How objects are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Applying {
    /// Nothing will take them back.
    ForGood,
    /// StatefulSets keep the claims that a rollback would need.
    OnTrial,
    /// They are those of the running version, and one that the API refuses is skipped.
    Again,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Query(Query),
    Effect(Effect),
}

/// Why an action has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The release is at fault, so another attempt would not help.
    Permanent,
    /// An admission webhook has given no valid response.
    Webhook,
    Transient,
}

/// The objects that a release takes over.
#[derive(Clone, Debug, Default)]
pub(crate) struct Found {
    /// The key of their record.
    pub(crate) key: String,
    pub(crate) targets: BTreeSet<Target>,
    pub(crate) has_workloads: bool,
}

/// What the nodes of a site have answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Heard {
    /// None has gone back.
    Nothing,
    /// One may have, and cannot be asked; with the message.
    Silence(String),
    /// One has, for this reason.
    WentBack(String),
}

/// Why a node has not done a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// It cannot be asked now.
    Silent(String),
    Failed(String),
}

/// Results by the arguments of their queries.
pub(crate) struct Results<K, V>(Vec<(K, V)>);

impl<K, V> Default for Results<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: PartialEq, V> Results<K, V> {
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.0.iter().find(|(known, _)| known == key).map(|(_, value)| value)
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.0.push((key, value));
    }
}

/// What the actions of one turn have found. See [`Query`] for the fields.
#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) done: Vec<Effect>,
    pub(crate) faults: Results<Action, Fault>,
    pub(crate) versions: Results<Revision, Version>,
    pub(crate) targets: Results<Version, Vec<Option<Target>>>,
    pub(crate) packages: Results<Bundle, Package>,
    pub(crate) nodes: Option<Vec<Value>>,
    pub(crate) objects: BTreeMap<String, Option<Value>>,
    pub(crate) claims: Option<Vec<Value>>,
    pub(crate) looks: BTreeMap<Target, Look>,
    pub(crate) hooks: BTreeMap<usize, (Target, Option<Value>)>,
    pub(crate) fits: Results<(Version, usize), bool>,
    pub(crate) findings: Results<(Vec<Target>, Depth), Findings>,
    pub(crate) unconfirmed: Results<ReadyPods, Option<String>>,
    pub(crate) missing: Results<BTreeSet<Input>, Vec<Input>>,
    pub(crate) holders: Option<BTreeSet<String>>,
    pub(crate) found: Option<Found>,
    pub(crate) has_inventory: Option<bool>,
    pub(crate) directories: BTreeMap<String, Vec<Directory>>,
    pub(crate) changed_secrets: Option<Vec<String>>,
    pub(crate) changes_source: Option<bool>,
    pub(crate) kept: Option<Vec<Target>>,
    pub(crate) images_in_use: Option<BTreeSet<String>>,
    pub(crate) logs: Option<Vec<ContainerLog>>,
    pub(crate) supplies: Results<(Version, install::Task), Supply>,
    pub(crate) guards: Results<guard::Task, Heard>,
    pub(crate) claim_tasks: Results<(String, data::Task), Result<data::Outcome, Obstacle>>,
    pub(crate) unstamped: Results<(String, stamps::Stage), Vec<Obstacle>>,
    pub(crate) workload_left: Option<Option<Target>>,
    pub(crate) stopped: Option<Option<Vec<String>>>,
    pub(crate) has_policies: Option<bool>,
}
