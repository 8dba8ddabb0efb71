//! The data of claims in a snapshot: what is saved and restored, and what the user is told about the rest.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_backup::{Attempt, Parts};
use sampan_recovery::machine::Machine;
use sampan_recovery::{Part, Saved, Saver, Selection, Survey};

use super::Outcome;
use crate::operations::Notice;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::{ConnectionArgs, OnOtherKeys, RestoreDataArgs, SaveDataArgs};
use sampan_config::installed::InstalledService;
use sampan_config::node_name;
use sampan_dev::api_client::Retry;
use sampan_dev::clusters::select::Access;
use sampan_dev::clusters::target;
use sampan_roles::server::restored::Restored;
use sampan_roles::server::staged_restore::list;

pub(crate) fn client(access: Access, data_dir: Option<PathBuf>) -> Result<kube::Client, CommandError> {
    let connection = ConnectionArgs { data_dir, ..ConnectionArgs::default() };
    // A node that is away is a 503, which kube would repeat for many minutes.
    target::Target::select(access, connection)?.client(Retry::Never)
}

/// The name under which a restore keeps the data that it replaces.
pub(crate) fn label() -> String {
    format!("restore-{}", jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%3fZ"))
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
        let mut saving = Self { saver: None, left_out: None, saved: Arc::default() };
        if args.without_data {
            return Ok(saving);
        }
        let client = client(Access::Read, Some(data_dir.to_owned()))?;
        // A snapshot may be the way out for a cluster whose API is in trouble. It then says itself that it lacks the claims.
        if let Ok(claims) = Box::pin(sampan_recovery::bound_claims(&client)).await {
            if let Some(mistake) = selection.mistake(&claims) {
                return Err(CommandError::new(mistake));
            }
            let others = claims.iter().filter(|claim| !selection.includes(claim));
            let others: Vec<String> = others.map(|claim| claim.name.to_string()).collect();
            if !others.is_empty() {
                saving.left_out =
                    Some(format!("the snapshot lacks the data of these claims: {}", list(&others)));
            }
        }
        saving.saver = Some(Saver { client, data_dir: data_dir.to_owned(), selection });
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
    pub(super) fn conclude(self, description: String, mut warnings: Vec<String>) -> Outcome {
        let saved = self.saved.lock();
        warnings.extend(self.left_out);
        let shortfall = unsound(&saved)
            .map(|parts| format!("the snapshot is saved, but without a sound copy of {parts}"));
        Outcome { description: description + &lines(&saved), warnings, shortfall }
    }
}

/// The names of the parts that are not sound, if there are any.
pub(super) fn unsound(parts: &[Saved]) -> Option<String> {
    let names: Vec<String> = parts.iter().filter(|it| !it.is_sound()).map(|it| it.part.to_string()).collect();
    (!names.is_empty()).then(|| list(&names))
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

/// The stopped server on which a snapshot of `node` is restored, and whether it takes that node's place.
pub(super) fn target(
    data_dir: &Path,
    node: Option<&String>,
    on_other: Option<OnOtherKeys>,
    args: &RestoreDataArgs,
) -> std::io::Result<(Machine, bool)> {
    // The name goes with the keys that are replaced.
    let loses_name = on_other == Some(OnOtherKeys::Replace);
    let has_succeeded = node.is_some_and(|node| Restored::succeeds(data_dir, node));
    let own = if loses_name || has_succeeded { None } else { node_name::known(data_dir) };
    let installed = || InstalledService::with_data_dir(data_dir).map(|service| service.storage_dir());
    let storage_dir = args
        .default_local_storage_path
        .clone()
        .or_else(installed)
        .unwrap_or_else(|| data_dir.join("storage"));
    let is_successor = own.is_none();
    let machine = Machine {
        // A start that finishes the restore has another working directory.
        data_dir: std::path::absolute(data_dir)?,
        storage_dir: std::path::absolute(storage_dir)?,
        node: own.or_else(|| node.cloned()).unwrap_or_default(),
    };
    Ok((machine, is_successor))
}
