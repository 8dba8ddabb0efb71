//! The data of claims in a snapshot: what is saved and restored, and what the user is told about the rest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use parking_lot::Mutex;
use sampan_backup::{Attempt, Parts};
use sampan_kubelet::paths::Paths;
use sampan_kubelet::volumes::claim_directories::ClaimDirectories;
use sampan_recovery::machine::{Machine, OnExisting, Plan, Staged};
use sampan_recovery::{Part, RecoveryError, Saved, Saver, Selection, Survey};
use sampan_volumes::volume;

use super::SavedSnapshot;
use crate::operations::Notice;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::{ConnectionArgs, OnExistingData, OnOtherKeys, RestoreDataArgs, SaveDataArgs};
use sampan_config::installed::InstalledService;
use sampan_config::node_name;
use sampan_dev::api_client::Retry;
use sampan_dev::clusters::select::Access;
use sampan_dev::clusters::target;
use sampan_roles::server::cluster_keys;
use sampan_roles::server::restored::Restored;

/// How many claims a sentence names.
const MAX_NAMED: usize = 20;

pub(crate) fn client(access: Access, data_dir: Option<PathBuf>) -> Result<kube::Client, CommandError> {
    let connection = ConnectionArgs { data_dir, ..ConnectionArgs::default() };
    // A node that is away is a 503, which kube would repeat for many minutes.
    target::Target::select(access, connection)?.client(Retry::Never)
}

/// The name under which a restore keeps the data that it replaces.
pub(crate) fn label() -> String {
    format!("restore-{}", jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%3fZ"))
}

fn list(names: &[String]) -> String {
    let named = names.get(..MAX_NAMED).unwrap_or(names).join(", ");
    match names.len().saturating_sub(MAX_NAMED) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// The data of a snapshot that is being saved.
pub(super) struct Saving {
    saver: Option<Saver>,
    /// A sentence about the claims that are not chosen.
    left_out: Option<String>,
    /// The parts so far.
    saved: Arc<Mutex<Vec<Saved>>>,
}

impl Saving {
    pub(super) async fn prepare(data_dir: &Path, args: &SaveDataArgs) -> Result<Self, CommandError> {
        let selection = Selection::new(args.claim_namespace.clone(), args.claim_selector.as_deref())
            .with_context(|| "--claim-selector".to_owned())?;
        let listed = async {
            let client = client(Access::Read, Some(data_dir.to_owned()))?;
            let claims = sampan_recovery::bound_claims(&client).await;
            Ok::<_, CommandError>((client, claims.with_context(|| "failed to list the claims".to_owned())?))
        };
        let mut saving = Self { saver: None, left_out: None, saved: Arc::default() };
        let (client, claims) = match Box::pin(listed).await {
            Ok(listed) => listed,
            // A snapshot may be the way out for a cluster whose API is in trouble.
            Err(_) if !args.with_data => {
                saving.left_out =
                    Some("the snapshot has the data of no claim; --with-data adds it".to_owned());
                return Ok(saving);
            }
            Err(error) => return Err(error),
        };
        if let Some(mistake) = selection.mistake(&claims) {
            return Err(CommandError::new(mistake));
        }
        let others = claims.iter().filter(|claim| !args.with_data || !selection.includes(claim));
        let others: Vec<String> = others.map(|claim| claim.name.to_string()).collect();
        if !others.is_empty() {
            let cure = if args.with_data { "" } else { "; --with-data adds it" };
            saving.left_out =
                Some(format!("the snapshot lacks the data of these claims: {}{cure}", list(&others)));
        }
        saving.saver = args.with_data.then(|| Saver { client, data_dir: data_dir.to_owned(), selection });
        Ok(saving)
    }

    /// The parts for a snapshot that is taken next, if it has any.
    pub(super) async fn begin(&self, attempt: Attempt, notice: Notice<'_>) -> Option<Parts> {
        self.saved.lock().clear();
        let saved = Arc::clone(&self.saved);
        let waiting =
            |release: &str| notice(&format!("waiting for the end of the update of release {release}"));
        Some(self.saver.clone()?.begin(attempt, waiting, move |part| saved.lock().push(part)).await)
    }

    /// Adds what the snapshot has and lacks to what is said about its database.
    pub(super) fn conclude(self, description: String, mut warnings: Vec<String>) -> SavedSnapshot {
        let saved = self.saved.lock();
        warnings.extend(self.left_out);
        let failed: Vec<String> =
            saved.iter().filter(|it| !it.is_sound()).map(|it| it.part.to_string()).collect();
        let shortfall = (!failed.is_empty())
            .then(|| format!("the snapshot is saved, but without a sound copy of {}", list(&failed)));
        SavedSnapshot { description: description + &lines(&saved), warnings, shortfall }
    }
}

/// A line for each part that says something.
fn lines(parts: &[Saved]) -> String {
    let is_empty = |saved: &Saved| match saved.part {
        Part::Listing => true,
        Part::Directory(_) => saved.report.is_some_and(|report| report.files == 0),
        Part::Claim(_) | Part::Bundle { .. } => false,
    };
    let told = parts.iter().filter(|saved| saved.failure.is_some() || !is_empty(saved));
    told.flat_map(|saved| ["data      ".to_owned(), saved.to_string(), "\n".to_owned()]).collect()
}

/// The lines of `snapshot status` about the data.
pub(super) fn describe(survey: &Survey) -> String {
    match (survey.summary.has_parts(), survey.summary.opened) {
        (false, _) => "data      not inside\n".to_owned(),
        (true, false) => "data      inside; --passphrase-file lists it\n".to_owned(),
        (true, true) => lines(&survey.parts),
    }
}

/// The stopped server on which a snapshot is restored.
pub(super) struct Target {
    machine: Machine,
    /// Whether it takes the place of the snapshot's node.
    is_successor: bool,
}

impl Target {
    pub(super) fn new(
        data_dir: &Path,
        survey: &Survey,
        on_other: Option<OnOtherKeys>,
        args: &RestoreDataArgs,
    ) -> Self {
        // The name goes with the keys that are replaced.
        let loses_name = on_other == Some(OnOtherKeys::Replace);
        let has_succeeded =
            survey.summary.node.as_ref().is_some_and(|node| Restored::succeeds(data_dir, node));
        let own = if loses_name || has_succeeded { None } else { node_name::known(data_dir) };
        let installed = || InstalledService::with_data_dir(data_dir).map(|service| service.storage_dir());
        let storage_dir = args
            .default_local_storage_path
            .clone()
            .or_else(installed)
            .unwrap_or_else(|| data_dir.join("storage"));
        let is_successor = own.is_none();
        let node = own.or_else(|| survey.summary.node.clone()).unwrap_or_default();
        Self { machine: Machine { data_dir: data_dir.to_owned(), storage_dir, node }, is_successor }
    }

    pub(super) fn plan<'a>(
        &'a self,
        survey: &'a Survey,
        args: &RestoreDataArgs,
    ) -> Result<Plan<'a>, CommandError> {
        if survey.summary.has_parts() {
            cluster_keys::check_stopped(&self.machine.data_dir)?;
            self.machine
                .remove_leftovers()
                .with_context(|| "failed to remove what an interrupted restore has left".to_owned())?;
        }
        let on_existing = match args.on_existing_data {
            None => OnExisting::Refuse,
            Some(OnExistingData::Keep) => OnExisting::Keep,
            Some(OnExistingData::Replace) => OnExisting::Replace,
        };
        Plan::new(survey, &self.machine, on_existing).map_err(|error| explain("nothing was restored", error))
    }

    /// Records what must hold as soon as the database is restored, also if the power fails before the data is in place.
    pub(super) fn announce_data(&self, survey: &Survey) -> std::io::Result<()> {
        let Machine { data_dir, node, .. } = &self.machine;
        let directories = self.directories();
        for (saved, claim) in survey.claims() {
            if claim.is_provisioned && claim.node == *node && saved.report.is_some() {
                directories.mark_restored(&claim.path)?;
            }
        }
        if self.is_successor {
            Restored::record(data_dir, Some(node.clone()))?;
        }
        Ok(())
    }

    /// Begins the node's record of runs anew on a new machine, or if it would name work that the restored data lacks.
    pub(super) fn restart_runs(&self, survey: &Survey, staged: Option<&Staged>) -> std::io::Result<()> {
        let journal = Paths::journal(&self.machine.data_dir.join("kubelet"));
        if sampan_kubelet::runs::has_record(&journal)?
            && !self.is_successor
            && !staged.is_some_and(Staged::has_claims)
        {
            return Ok(());
        }
        sampan_kubelet::runs::begin_anew(&journal, survey.summary.created.unwrap_or_default())
    }

    fn directories(&self) -> ClaimDirectories {
        let records = Paths::new(&self.machine.data_dir.join("kubelet")).used_volumes();
        ClaimDirectories::new(&self.machine.storage_dir, records)
    }

    /// Puts the staged data in place, after the database with these volumes. Returns lines about all claims.
    pub(super) fn finish(
        &self,
        survey: &Survey,
        staged: Option<Staged>,
        volumes: Option<&[PersistentVolume]>,
    ) -> Result<String, CommandError> {
        let failed = || "the database is restored, but not all data; run the command again".to_owned();

        let committed = staged.map(Staged::commit).transpose();
        // Also after a failure, no pod may begin with an empty directory.
        let others = self.mark_missing(survey, volumes).with_context(failed)?;
        let mut lines = committed.with_context(failed)?.unwrap_or_default();
        lines.extend(others);
        Ok(lines.into_iter().map(|line| line + "\n").collect())
    }

    /// Makes the pods of this node's claims wait if they have no data here. Returns sentences about the claims that the
    /// snapshot lacks.
    fn mark_missing(
        &self,
        survey: &Survey,
        volumes: Option<&[PersistentVolume]>,
    ) -> std::io::Result<Vec<String>> {
        let Machine { storage_dir, node, .. } = &self.machine;
        let Some(volumes) = volumes else {
            return Ok(vec![
                "WARNING: the volumes are encrypted, so it is unknown which claims lack their data here"
                    .to_owned(),
            ]);
        };
        let directories = self.directories();
        let complete = survey.claims().filter(|(saved, _)| saved.failure.is_none());
        let (used, unused): (Vec<_>, Vec<_>) = complete.partition(|(saved, _)| saved.report.is_some());
        let [used, unused] = [used, unused]
            .map(|claims| BTreeSet::from_iter(claims.iter().map(|(_, claim)| claim.name.to_string())));
        let mut lost = Vec::new();
        let mut untouched = Vec::new();
        for held in volumes {
            let claim =
                volume::claim_ref(held).and_then(|claim| claim.namespace.as_ref().zip(claim.name.as_ref()));
            let Some(name) = claim.map(|(namespace, name)| format!("{namespace}/{name}")) else { continue };
            if unused.contains(&name) {
                continue;
            }
            let uid = held.metadata.uid.as_deref().unwrap_or_default();
            let is_here = volume::provisioned_on(held) == Some(node);
            let is_lost = match volume::path(held) {
                Some(path) if is_here => directories.expect(&self.machine.own_path(path), uid)?,
                _ => false,
            };
            if is_lost {
                lost.push(name);
            } else if !used.contains(&name) {
                untouched.push(name);
            }
        }
        let mut lines = Vec::new();
        if !untouched.is_empty() {
            lines.push(format!(
                "The snapshot lacks the data of these claims, which keep what they have: {}",
                list(&untouched)
            ));
        }
        if !lost.is_empty() {
            lines.push(format!(
                "WARNING: these claims have no data, neither in the snapshot nor in {}: {}. Their pods wait. Copy their \
                 directories there; or, once the server runs, use 'sampan snapshot restore FILE --claim NAMESPACE/NAME' with \
                 another snapshot, or 'sampan volume recreate NAMESPACE/NAME' to begin empty.",
                storage_dir.display(), list(&lost) ));
            if self.is_successor && !survey.summary.has_parts() {
                lines.push(format!("If this machine's name is not {node}, first give it the volumes: sampan node replace {node} NAME"));
            }
        }
        Ok(lines)
    }
}

/// Adds the option that gets past a refusal.
pub(crate) fn explain(what: &str, error: RecoveryError) -> CommandError {
    let cure = match error {
        RecoveryError::HasData(_) => {
            "--on-existing-data replace moves it aside, and --on-existing-data keep keeps it"
        }
        RecoveryError::NoNode(_) => "--node names another one",
        _ => return CommandError::caused(what, error),
    };
    CommandError::new(format!("{what}: {error}; {cure}"))
}
