//! The data of claims in a snapshot: what is saved and restored, and what the user is told about the rest.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_backup::{Attempt, Parts};
use sampan_recovery::machine::Machine;
use sampan_recovery::{Part, Saved, Saver, Selection, Survey};

use super::SavedSnapshot;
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
