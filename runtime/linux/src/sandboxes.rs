//! Creates and removes sandboxes with what the node adds to them: hosts file, user IDs, limits of the control group.

use std::io;
use std::path::{Path, PathBuf};

use sampan_cri::{RuntimeError, SandboxConfig};

use crate::calls::{Inner, LONG_REQUEST_TIMEOUT, REQUEST_TIMEOUT};
use crate::cgroups::{self, Cgroups};
use crate::client::call_with_timeout;
use crate::proto::cri;
use crate::{convert, hosts, inside, users};

/// The name under which nodes list the runtime's default handler.
const DEFAULT_HANDLER: &str = "linux";

impl Inner {
    /// Creates a sandbox and returns its ID. After an error nothing of it is left, if the runtime responds.
    pub(crate) async fn create_sandbox(&self, mut config: SandboxConfig) -> Result<String, RuntimeError> {
        if config.linux.handler == DEFAULT_HANDLER {
            config.linux.handler.clear();
        }
        self.stop_other_sandboxes(&config).await?;
        let _choosing = if config.linux.own_users {
            self.features().await?.require_user_namespaces(&config.linux)?;
            users::require_range(
                &sampan_util::bounded::read_small_string("/proc/self/uid_map").unwrap_or_default(),
            )?;
            let choosing = self.choosing_ids.lock().await;
            config.linux.root_id = Some(self.free_root_id().await?);
            Some(choosing)
        } else {
            None
        };
        let created = Box::pin(self.try_create_sandbox(&config)).await;
        if created.is_err() {
            // If this fails, the next try removes the rest.
            drop(self.stop_other_sandboxes(&config).await);
            self.clean_up(config).await;
        }
        created
    }

    async fn try_create_sandbox(&self, config: &SandboxConfig) -> Result<String, RuntimeError> {
        hosts::write(&self.config.directory, config).map_err(|source| RuntimeError::Io {
            operation: "writing the pod's hosts file".into(),
            source,
        })?;
        let request = cri::RunPodSandboxRequest {
            config: Some(convert::sandbox(&self.owner, self.driver().await?, config)),
            runtime_handler: config.linux.handler.clone(),
        };
        let mut client = self.client.runtime();
        let id = call_with_timeout(LONG_REQUEST_TIMEOUT, "RunPodSandbox", client.run_pod_sandbox(request))
            .await?
            .pod_sandbox_id;
        self.check_address(&id, config).await?;
        if let Err(error) = self.change_cgroup(config.clone(), Cgroups::limit).await {
            let error = sampan_util::error::chain(&error);
            tracing::warn!(
                pod = config.pod.name,
                error,
                "failed to set the pod's cgroup limits; only the limits of its containers apply"
            );
        }
        Ok(id)
    }

    /// Stops the pod's other sandboxes, which may hold its address. One of the same attempt is removed: its creation
    /// had failed halfway, or succeeded without a response.
    async fn stop_other_sandboxes(&self, config: &SandboxConfig) -> Result<(), RuntimeError> {
        for found in self.sandboxes().await? {
            let metadata = found.metadata.unwrap_or_default();
            if metadata.uid == config.pod.uid {
                self.stop(&found.id).await?;
                if metadata.attempt == config.attempt {
                    self.remove(&found.id).await?;
                }
            }
        }
        Ok(())
    }

    async fn free_root_id(&self) -> Result<u32, RuntimeError> {
        let root_id = |found: &cri::PodSandbox| convert::sandbox_config(&found.annotations)?.linux.root_id;
        let taken: Vec<u32> = self.sandboxes().await?.iter().filter_map(root_id).collect();
        users::free_root_id(&taken).ok_or_else(|| RuntimeError::Exhausted {
            why: "failed to allocate user IDs for the pod's user namespace: no range is free".into(),
        })
    }

    /// Refuses a sandbox with an address of another network: the cluster would not know it.
    async fn check_address(&self, id: &str, config: &SandboxConfig) -> Result<(), RuntimeError> {
        let network = self.sandbox_status(id).await?.network.unwrap_or_default();
        let wanted = config.addresses.first().map(ToString::to_string).unwrap_or_default();
        if config.host_network || network.ip.parse().is_ok_and(|ip| config.addresses.contains(&ip)) {
            return Ok(());
        }
        let why = format!(
            "the container runtime gave the pod the address {:?} and not {wanted}: another network is configured \
             there, before this node's",
            network.ip
        );
        Err(RuntimeError::Invalid { why })
    }

    /// Removes the hosts file and the control group of a sandbox that the runtime has removed.
    pub(crate) async fn clean_up(&self, config: SandboxConfig) {
        hosts::remove(&self.config.directory, &config);
        if let Err(error) = self.change_cgroup(config, Cgroups::remove).await {
            tracing::warn!(error = sampan_util::error::chain(&error), "failed to remove a pod's cgroup");
        }
    }

    /// Applies `change` to a sandbox's control group, outside the caller's thread.
    pub(crate) async fn change_cgroup(
        &self,
        config: SandboxConfig,
        change: fn(&Cgroups, &SandboxConfig) -> io::Result<()>,
    ) -> Result<(), RuntimeError> {
        if !self.has_cgroups().await {
            return Ok(());
        }
        let driver = self.driver().await?;
        let changed = tokio::task::spawn_blocking(move || {
            change(&Cgroups::new(Path::new(cgroups::ROOT), driver), &config)
        });
        let changed = changed.await.map_err(io::Error::other).flatten();
        changed.map_err(|source| RuntimeError::Io { operation: "updating the pod's cgroup".into(), source })
    }

    /// The configuration with which this node created a sandbox.
    pub(crate) async fn sandbox_config(&self, id: &str) -> Result<SandboxConfig, RuntimeError> {
        convert::sandbox_config(&self.sandbox_status(id).await?.annotations).ok_or_else(|| {
            RuntimeError::Invalid { why: format!("sandbox {id} does not belong to this node") }
        })
    }

    /// Whether containers can run in a sandbox.
    pub(crate) async fn is_ready(&self, id: &str) -> Result<bool, RuntimeError> {
        match self.sandbox_status(id).await {
            Err(RuntimeError::NotFound { .. }) => Ok(false),
            status => Ok(status?.state() == cri::PodSandboxState::SandboxReady),
        }
    }

    /// The path of a sandbox's network namespace; `None` in the host's network.
    pub(crate) async fn network_namespace(&self, id: &str) -> Result<Option<PathBuf>, RuntimeError> {
        let request = cri::PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: true };
        let mut client = self.client.runtime();
        let answer =
            call_with_timeout(REQUEST_TIMEOUT, "PodSandboxStatus", client.pod_sandbox_status(request))
                .await?;
        Ok(answer.info.get("info").and_then(|info| inside::namespace(info)))
    }
}
