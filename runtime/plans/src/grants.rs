//! Lets nodes download the binaries of Plans from a server.

use std::path::PathBuf;

use async_trait::async_trait;
use sampan_distribution::Grants;
use sampan_images::Digest;
use sampan_manifests::Applier;

use crate::Executor;
use crate::controller::Plan;

/// Grants a binary to the machines that a Plan with that binary works on.
pub struct BinaryGrants {
    applier: Applier,
    executor: Executor,
}

impl BinaryGrants {
    /// The grants of the server with this executor. The client must be allowed to list Plans.
    #[must_use]
    pub fn new(client: kube::Client, executor: Executor) -> Self {
        Self { applier: Applier::new(client, "sampan-plans"), executor }
    }
}

#[async_trait]
impl Grants for BinaryGrants {
    async fn file(&self, node: &str, digest: &Digest) -> bool {
        let (plans, digest) = (Plan::list(&self.applier).await.unwrap_or_default(), digest.hex());
        plans.iter().map(|plan| &plan.status).any(|status| {
            status.binaries.values().any(|binary| binary.sha256 == digest)
                && status.machines.iter().any(|entry| entry.name == node && entry.is_active())
        })
    }

    async fn locate(&self, digest: &Digest) -> Option<PathBuf> {
        self.executor.locate(&digest.hex())
    }
}
