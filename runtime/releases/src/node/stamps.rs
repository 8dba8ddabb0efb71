//! A node's side: it stores the stamps that the leader gives it. The agent reports the file when it connects.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::Router;
use futures::FutureExt as _;
use parking_lot::Mutex;
use sampan_rollout::node_call::{self, BoxError};
use sampan_util::kept;
use serde_json::Value;

use crate::machine::blocking;
use crate::model::calls::stamps::{Notice, STAMP, SiteVersions};

/// Held while the file changes: the calls of several Releases and the guard change it.
static CHANGING: Mutex<()> = Mutex::new(());

/// The node's route for the leader's stamps, which it keeps in `file`.
pub fn stamp_route(file: PathBuf) -> Router {
    let handler: node_call::Handler = Arc::new(move |request| serve(file.clone(), request).boxed());
    node_call::route(STAMP, handler)
}

async fn serve(file: PathBuf, request: Value) -> Result<Value, BoxError> {
    let notice: Notice = serde_json::from_value(request)?;
    blocking(move || store(&file, notice)).await??;
    Ok(Value::Null)
}

/// Changes the file. A damaged one is replaced.
fn change(file: &Path, change: impl FnOnce(&mut SiteVersions)) -> std::io::Result<()> {
    let _changing = CHANGING.lock();
    let mut versions: SiteVersions = kept::read_json(file).unwrap_or_default();
    change(&mut versions);
    crate::machine::write(file, &kept::to_json(&versions)?)
}

/// Adds a stamp to the file, and drops those of another site.
fn store(file: &Path, Notice { site, release, stamp, has_variables }: Notice) -> std::io::Result<()> {
    change(file, |versions| {
        if versions.site != site {
            *versions = SiteVersions { site, ..SiteVersions::default() };
        }
        versions.has_variables = has_variables;
        // A stamp that comes again may follow hooks that an earlier version has run.
        versions.records_runs |= versions.releases.get(&release) != Some(&stamp);
        let version = stamp.version.clone();
        let replaced = versions.releases.insert(release.clone(), stamp);
        versions.previous.extend(replaced.filter(|old| old.version != version).map(|old| (release, old)));
    })
}

/// Makes the node report the previous version again, after it has gone back from this one without a server. Otherwise
/// a restored server would ask for the version that has failed.
pub(crate) async fn take_back(file: &Path, release: &str, version: &str) {
    let (file, name, version) = (file.to_owned(), release.to_owned(), version.to_owned());
    let revert = move |versions: &mut SiteVersions| {
        if versions.releases.get(&name).is_some_and(|stamp| stamp.version == version) {
            versions.releases.extend(versions.previous.remove_entry(&name));
        }
    };
    if let Ok(Err(error)) = blocking(move || change(&file, revert)).await {
        tracing::warn!(release, %error, "failed to record that the site has its previous version");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::calls::stamps::{Stage, Stamp};

    #[test]
    fn a_node_keeps_the_last_stamp_of_each_release_of_its_present_site() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("versions");
        std::fs::write(&file, "damaged").unwrap();
        for (site, release, version, expected) in [
            ("a", "shop", "1", "shop:1"),
            ("a", "till", "7", "shop:1 till:7"),
            ("a", "shop", "2", "shop:2 till:7"),
            ("b", "shop", "1", "shop:1"),
        ] {
            let stamp = Stamp { id: String::new(), version: version.to_owned(), stage: Stage::Installed };
            store(
                &file,
                Notice { site: site.to_owned(), release: release.to_owned(), stamp, has_variables: false },
            )
            .unwrap();
            let stored: SiteVersions = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
            let found = stored.releases.iter().map(|(name, stamp)| format!("{name}:{}", stamp.version));
            assert_eq!(Vec::from_iter(found).join(" "), expected);
        }
    }

    #[tokio::test]
    async fn a_node_that_has_gone_back_reports_the_previous_version() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("versions");
        for (version, stage) in [("1", Stage::Installed), ("2", Stage::Switching), ("2", Stage::Installed)] {
            let stamp = Stamp { id: String::new(), version: version.to_owned(), stage };
            store(&file, Notice { site: "a".into(), release: "shop".into(), stamp, has_variables: false })
                .unwrap();
        }
        for (failed, expected) in [("3", "2"), ("2", "1"), ("1", "1")] {
            take_back(&file, "shop", failed).await;
            let stored: SiteVersions = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
            assert_eq!(stored.releases["shop"].version, expected);
        }
    }
}
