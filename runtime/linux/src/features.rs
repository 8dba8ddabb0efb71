//! What the machine's runtime supports. An old runtime ignores fields that it does not know, so a pod that relies on
//! one for its security is refused here.

use sampan_cri::{LinuxContainer, LinuxSandbox, Profile, RecursiveReadOnly, RuntimeError};
use sampan_util::bounded;
use serde_json::Value;

use crate::calls::{Inner, REQUEST_TIMEOUT};
use crate::cgroups::Driver;
use crate::client::call_with_timeout;
use crate::proto::cri;

impl Inner {
    /// The runtime's configuration and features. They are not cached: it may restart with others.
    pub(crate) async fn features(&self) -> Result<Features, RuntimeError> {
        let (mut client, request) = (self.client.runtime(), cri::StatusRequest { verbose: true });
        call_with_timeout(REQUEST_TIMEOUT, "Status", client.status(request)).await.map(Features)
    }

    /// Whether containers get control groups. Without root they may not, and then have neither limits nor figures of usage.
    pub(crate) async fn has_cgroups(&self) -> bool {
        let ask = async || {
            let configuration = self.features().await?.configuration();
            Ok::<_, RuntimeError>(configuration.get("disableCgroup") != Some(&Value::Bool(true)))
        };
        self.has_cgroups.get_or_try_init(ask).await.copied().unwrap_or(true)
    }

    /// How the runtime manages control groups.
    pub(crate) async fn driver(&self) -> Result<Driver, RuntimeError> {
        let (mut client, request) = (self.client.runtime(), cri::RuntimeConfigRequest {});
        let systemd =
            match call_with_timeout(REQUEST_TIMEOUT, "RuntimeConfig", client.runtime_config(request)).await {
                Ok(answer) => {
                    answer.linux.is_some_and(|linux| linux.cgroup_driver() == cri::CgroupDriver::Systemd)
                }
                Err(RuntimeError::Unsupported { .. }) if self.version_info().await?.name == "cri-o" => true,
                Err(RuntimeError::Unsupported { .. }) => {
                    uses_systemd(&self.features().await?.configuration())
                }
                Err(error) => return Err(error),
            };
        Ok(if systemd { Driver::Systemd } else { Driver::Files })
    }
}

/// Reads the cgroup driver from the configuration of containerd 1.
fn uses_systemd(config: &Value) -> bool {
    let runtime = config.pointer("/containerd/defaultRuntimeName").and_then(Value::as_str).unwrap_or("runc");
    config.pointer(&format!("/containerd/runtimes/{runtime}/options/SystemdCgroup"))
        == Some(&Value::Bool(true))
}

/// The runtime's status.
pub(crate) struct Features(cri::StatusResponse);

impl Features {
    /// The runtime's own configuration; null if it reports none.
    pub(crate) fn configuration(&self) -> Value {
        self.0.info.get("config").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    fn of_handler(&self, sandbox: &LinuxSandbox) -> cri::RuntimeHandlerFeatures {
        let handler = self.0.runtime_handlers.iter().find(|handler| handler.name == sandbox.handler);
        handler.and_then(|handler| handler.features).unwrap_or_default()
    }

    /// Refuses a sandbox whose handler has no user namespaces.
    pub(crate) fn require_user_namespaces(&self, sandbox: &LinuxSandbox) -> Result<(), RuntimeError> {
        if self.of_handler(sandbox).user_namespaces { Ok(()) } else { Err(unsupported("hostUsers: false")) }
    }

    /// Refuses a container that needs what the runtime lacks, and drops the settings that are optional.
    pub(crate) fn adapt(
        &self,
        sandbox: &LinuxSandbox,
        container: &mut LinuxContainer,
    ) -> Result<(), RuntimeError> {
        if container.strict_groups && !self.0.features.unwrap_or_default().supplemental_groups_policy {
            return Err(unsupported("supplementalGroupsPolicy: Strict"));
        }
        if !self.of_handler(sandbox).recursive_read_only_mounts {
            if container.recursive_read_only.values().any(|mode| *mode == RecursiveReadOnly::Enabled) {
                return Err(unsupported("recursiveReadOnly: Enabled"));
            }
            container.recursive_read_only.clear();
        }
        Ok(())
    }
}

/// Refuses an AppArmor profile on a machine without AppArmor, where CRI-O would run the container unconfined.
pub(crate) fn require_apparmor(profile: &Profile) -> Result<(), RuntimeError> {
    let is_on = || {
        bounded::read_small("/sys/module/apparmor/parameters/enabled")
            .is_ok_and(|text| text.starts_with(b"Y"))
    };
    if matches!(profile, Profile::Unset | Profile::Unconfined) || is_on() {
        return Ok(());
    }
    Err(RuntimeError::Invalid {
        why: "appArmorProfile cannot be enforced: AppArmor is not enabled on this node".into(),
    })
}

fn unsupported(field: &str) -> RuntimeError {
    let why =
        format!("the node's container runtime does not support {field}; containerd 2.0 with runc 1.2 does");
    RuntimeError::Config { why }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_driver_is_that_of_containerds_default_runtime() {
        let runtimes =
            json!({ "runc": { "options": null }, "crun": { "options": { "SystemdCgroup": true } } });
        let config =
            |name: &str| json!({ "containerd": { "defaultRuntimeName": name, "runtimes": runtimes } });
        assert_eq!(
            [config("runc"), config("crun"), Value::Null].each_ref().map(uses_systemd),
            [false, true, false]
        );
    }
}
