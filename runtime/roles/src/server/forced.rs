//! Makes sure that `--force-new-cluster` acts only once. If the option stayed in a unit or a configuration file, it
//! would remove the other members at each start, with all data that this member lacks. So the first start with it
//! writes a note beside the database, and later starts with the option ignore it; a start without it
//! deletes the note, so that the option works again the next time.

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use sampan_util::bounded;
use serde::{Deserialize, Serialize};

use sampan_base::error::{CommandError, WithContext};

const FILE: &str = "forced.json";
/// A file that every database has.
const DATABASE_FILE: &str = "format";

/// The note that a start with the option writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ForceRecord {
    /// When that start began.
    at: Timestamp,
    /// The cluster's id, once the database was opened. Until then no machine can have joined, and the
    /// next start forces again.
    cluster: Option<String>,
}

/// What a start must do.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Plan {
    /// The option is not given.
    Nothing,
    /// Force a new cluster.
    Force,
    /// Ignore the option: an earlier start has done it.
    Done { at: Timestamp, cluster: String },
}

fn plan(asked: bool, note: Option<ForceRecord>) -> Plan {
    match (asked, note) {
        (false, _) => Plan::Nothing,
        (true, Some(ForceRecord { at, cluster: Some(cluster) })) => Plan::Done { at, cluster },
        (true, Some(ForceRecord { cluster: None, .. }) | None) => Plan::Force,
    }
}

/// The note of one database.
pub(super) struct ForceNewCluster {
    file: PathBuf,
    plan: Plan,
}

impl ForceNewCluster {
    /// Decides whether to act, and writes the note.
    pub(super) fn begin(data_dir: &Path, asked: bool) -> Result<Self, CommandError> {
        let directory = data_dir.join("db");
        let file = directory.join(FILE);
        let unusable = || format!("{} cannot be used", file.display());
        let note = match bounded::read_small(&file) {
            // Without the option, the note is only removed.
            _ if !asked => None,
            Ok(text) => sampan_util::kept::from_json::<ForceRecord>(&text)
                .map(Some)
                .with_context(|| format!("{}; remove it to force a new cluster again", unusable()))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(error).with_context(unusable),
        };
        let plan = plan(asked, note);
        match &plan {
            Plan::Nothing => {}
            Plan::Force if !directory.join(DATABASE_FILE).exists() => {
                return Err(CommandError::new(format!(
                    "--force-new-cluster: {} holds no database to continue from; name the survivor's with --data-dir, \
                     or begin a new cluster with --cluster-init",
                    data_dir.display()
                )));
            }
            Plan::Force => write(&file, None).with_context(unusable)?,
            Plan::Done { at, cluster } => tracing::warn!(
                "--force-new-cluster was done on {at} (cluster {cluster}) and is ignored now; remove it from \
                 the command line, the unit or the configuration file"
            ),
        }
        Ok(Self { file, plan })
    }

    /// Whether this start forces a new cluster.
    pub(super) fn is_forcing(&self) -> bool {
        self.plan == Plan::Force
    }

    /// The database was opened: completes the note.
    pub(super) fn opened(self, cluster: &str) -> Result<(), CommandError> {
        let unusable = || format!("{} cannot be written", self.file.display());
        match self.plan {
            Plan::Nothing => match std::fs::remove_file(&self.file) {
                // A read-only disk refuses even to remove a file that it does not have.
                Err(error) if self.file.exists() => Err(error).with_context(unusable),
                _ => Ok(()),
            },
            Plan::Force => {
                tracing::warn!(
                    cluster,
                    "forced a new cluster of this server alone: the others can only join again, with empty directories"
                );
                write(&self.file, Some(cluster)).with_context(unusable)
            }
            Plan::Done { .. } => Ok(()),
        }
    }
}

fn write(file: &Path, cluster: Option<&str>) -> std::io::Result<()> {
    let note = ForceRecord { at: Timestamp::now(), cluster: cluster.map(str::to_owned) };
    // The note is synced, so that a power failure cannot cause a second run.
    sampan_util::kept::write_json(file, &note)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_acts_once_until_a_start_without_it() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path();
        let refusal = ForceNewCluster::begin(data_dir, true).err().unwrap().to_string();
        assert!(refusal.contains("holds no database"), "{refusal}");
        std::fs::create_dir(data_dir.join("db")).unwrap();
        assert!(ForceNewCluster::begin(data_dir, true).is_err(), "an empty directory is no database");
        std::fs::write(data_dir.join("db").join(DATABASE_FILE), "").unwrap();
        let start = |asked| ForceNewCluster::begin(data_dir, asked).unwrap();
        // A start that did not complete does not count.
        assert!(start(true).is_forcing());
        let forced = start(true);
        assert!(forced.is_forcing());
        forced.opened("c1").unwrap();
        for _ in 0..2 {
            let again = start(true);
            assert!(!again.is_forcing());
            again.opened("c1").unwrap();
        }
        let without = start(false);
        assert!(!without.is_forcing());
        without.opened("c1").unwrap();
        assert!(start(true).is_forcing());
        std::fs::write(data_dir.join("db").join(FILE), "{").unwrap();
        let refusal = ForceNewCluster::begin(data_dir, true).err().unwrap().to_string();
        assert!(refusal.contains("forced.json"), "{refusal}");
    }
}
