//! Keeps the data of a backup and the Releases in its snapshot at one version.
//!
//! A backup begins when no Release is switching, and notes their versions. If those still hold after a claim was read, the claim
//! has the data of the snapshot's version. Nothing is locked, so a backup that dies holds up no update.

use std::time::Duration;

use sampan_releases::{DataVersion, DataVersions};
use tokio::time::Instant;

use crate::ClaimName;

/// How long a backup waits for an update to end.
const PATIENCE: Duration = Duration::from_secs(15 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why a claim may not have the data of the snapshot's version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Mismatch {
    /// An update of the whole cluster has begun since. Another backup would wait for its end.
    Overtaken(String),
    /// Waiting has not helped, or the update is that of one site, which may be offline for days.
    Lasting(String),
}

/// The versions before the snapshot is taken. `announce` gets the name of a Release for which it waits.
pub(crate) async fn at_rest(
    client: &kube::Client,
    announce: &(dyn Fn(&str) + Sync),
) -> Result<DataVersions, kube::Error> {
    let deadline = Instant::now() + PATIENCE;
    let mut announced = None;
    loop {
        let versions = sampan_releases::cluster_versions(client).await?;
        let switching = versions.iter().find(|(_, version)| **version == DataVersion::Switching);
        let Some((release, _)) = switching.filter(|_| Instant::now() < deadline) else {
            // Sites are read only now, since they are many.
            let mut all = sampan_releases::site_versions(client, None).await?;
            all.extend(versions);
            return Ok(all);
        };
        if announced.as_ref() != Some(release) {
            announce(&release.name);
            announced = Some(release.clone());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Compares the versions from before the snapshot with those after a claim was read. A Release of the whole cluster may
/// have any claim, and that of a site only those in its namespace.
pub(crate) fn mismatch(claim: &ClaimName, before: &DataVersions, after: &DataVersions) -> Option<Mismatch> {
    let releases = before.keys().chain(after.keys());
    let mut concerned =
        releases.filter(|release| release.namespace.is_empty() || release.namespace == claim.namespace);
    concerned.find_map(|release| {
        let was_switching = before.get(release) == Some(&DataVersion::Switching);
        if !was_switching && before.get(release) == after.get(release) {
            return None;
        }
        let why =
            format!("release {} was being updated, so the data may be of another version", release.name);
        let is_lasting = was_switching || !release.namespace.is_empty();
        Some(if is_lasting { Mismatch::Lasting(why) } else { Mismatch::Overtaken(why) })
    })
}

#[cfg(test)]
mod tests {
    use sampan_releases::ReleaseName;

    use super::*;

    #[test]
    fn a_claim_is_sound_if_its_releases_have_stood_still() {
        let versions = |namespace: &str, version: &str| {
            let release = ReleaseName { namespace: namespace.to_owned(), name: "shop".to_owned() };
            match version {
                "none" => DataVersions::new(),
                "switching" => [(release, DataVersion::Switching)].into(),
                _ => [(release, DataVersion::Settled(version.to_owned()))].into(),
            }
        };
        for (namespace, before, after, expected) in [
            ("", "1", "1", "sound"),
            ("", "none", "none", "sound"),
            ("", "1", "2", "overtaken"),
            ("", "1", "switching", "overtaken"),
            ("", "none", "1", "overtaken"),
            ("", "switching", "switching", "lasting"),
            ("site-a", "1", "switching", "lasting"),
            ("site-b", "1", "switching", "sound"),
        ] {
            let claim = "site-a/sales".parse().unwrap();
            let found = match mismatch(&claim, &versions(namespace, before), &versions(namespace, after)) {
                None => "sound",
                Some(Mismatch::Overtaken(_)) => "overtaken",
                Some(Mismatch::Lasting(_)) => "lasting",
            };
            assert_eq!(found, expected, "{namespace} {before} {after}");
        }
    }
}
