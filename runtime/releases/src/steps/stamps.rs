//! Tells a site's nodes which version they have, so that they can report it after a restore; see [`crate::restore`].

use sampan_rollout::node_call::{self, CallError};
use sampan_util::error::chain;
use serde_json::json;

use super::Worker;
use crate::error::ReleaseError;
use crate::records;
use crate::restore::{Notice, STAMP, Stage, Stamp, stamp_version};
use crate::scope::SiteScope;
use crate::state::{Report, Status, Step, Update};
use crate::workloads::{is, text};

impl Worker<'_> {
    /// Stamps the version of an update before its objects can reach the site's nodes.
    pub(super) async fn stamp_update(&mut self, status: &Status, next: &Update) -> Result<(), Report> {
        let release = self.release;
        let Some(site) = &release.site else { return Ok(()) };
        let is_due = match next.step {
            // The stamp admits refused nodes. They would stop their pods, so they wait for the new objects, unless a
            // hook must run on them first.
            Step::Applying => !status.is_fenced() || next.hooks.is_some(),
            Step::Verifying => status.ahead.is_some(),
            _ => false,
        };
        if !is_due {
            return Ok(());
        }
        let version = &next.revision.bundle.version;
        // A site that catches up has lost its older workloads before the switch.
        let stage = if status.ahead.is_some() { Stage::Installed } else { Stage::Switching };
        let stamp = stamp_version(&release.applier, &site.name, &release.name, version, stage).await?;
        if status.ahead.is_some() {
            Box::pin(self.admit_nodes(site, next)).await?;
        }
        match Box::pin(self.send_stamp(site, stamp)).await? {
            // Nodes that were refused may take minutes to return, and still have the stamp that they reported.
            Some(why) if status.ahead.is_none() => Err(Report::Pending(why)),
            _ => Ok(()),
        }
    }

    /// Stamps the running version, for nodes that are new or have missed a rollback. Returns whether all that are ready
    /// have the stamp.
    pub(super) async fn stamp_running(&mut self, status: &Status) -> Result<bool, ReleaseError> {
        let release = self.release;
        let (Some(site), Some(current)) = (&release.site, &status.current) else { return Ok(true) };
        let stamp = stamp_version(
            &release.applier,
            &site.name,
            &release.name,
            &current.bundle.version,
            Stage::Installed,
        )
        .await?;
        Ok(Box::pin(self.send_stamp(site, stamp)).await?.is_none())
    }

    /// Gives a stamp to the nodes that are ready; returns why one of them does not have it.
    async fn send_stamp(&mut self, site: &SiteScope, stamp: Stamp) -> Result<Option<String>, ReleaseError> {
        let release = self.release;
        // Every site has a variable with its name.
        let has_variables = site.assignment().variables.len() > 1;
        let notice =
            json!(Notice { site: site.name.clone(), release: release.name.clone(), stamp, has_variables });
        let mut obstacle = None;
        for node in release.nodes().await? {
            let name = text(&node, "/metadata/name");
            let key = records::key(&json!([text(&node, "/metadata/uid"), notice]));
            if !is(&node, "Ready") || self.completed.contains_key(&key) {
                continue;
            }
            match node_call::call(&release.client, name, STAMP, &notice).await {
                Ok(_) | Err(CallError::Unsupported) => drop(self.completed.insert(key, Vec::new())),
                // A node whose disk is full or read-only must not keep away the release that may mend it.
                Err(CallError::Remote(why)) if self.age() > super::NODE_WAIT => {
                    tracing::debug!(
                        release = release.name,
                        node = name,
                        why,
                        "a node has not stored its site's version"
                    );
                }
                Err(error) => obstacle = Some(format!("node {name}: {}", chain(&error))),
            }
        }
        Ok(obstacle)
    }
}
