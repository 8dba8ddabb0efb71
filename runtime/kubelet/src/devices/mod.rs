//! The device manager: counts the node's devices and assigns them to containers that ask by resource limits.
//!
//! Devices come from the node's configuration ([`Grant`]) and from device plugins. A container gets its devices when
//! it first starts and keeps them until its pod ends, also over restarts of the node. The runtimes open them.

mod authority;
mod error;
mod grant;
mod plugin;
pub mod proto;
pub(crate) mod registration;
mod table;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod};
use parking_lot::Mutex;
use sampan_cri::{ContainerConfig, Device, Mount};
use sampan_util::kept;

pub use self::error::{AssignError, DeviceError, PluginError};
use self::grant::Granted;
pub use self::grant::{Grant, GrantError};
use self::plugin::Plugin;
use self::table::{DeviceRequest, DeviceTable};
use crate::pod::resources;
use crate::pod::spec::{self, Role};

/// How many devices of a resource the node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeviceCount {
    pub all: usize,
    pub healthy: usize,
}

/// The node's devices.
#[derive(Debug)]
pub struct Devices {
    file: PathBuf,
    granted: Granted,
    /// The connected plugins by resource. Locked before `table`.
    plugins: Mutex<HashMap<String, Arc<Plugin>>>,
    table: Mutex<DeviceTable>,
}

impl Devices {
    /// Reads the assignments of the node's last run from `file`. Plugins' devices are unhealthy until they register.
    pub(crate) fn open(file: PathBuf, grants: &[Grant]) -> Self {
        let mut table: DeviceTable = kept::read_json(&file).unwrap_or_default();
        table.devices.values_mut().flatten().for_each(|(_, healthy)| *healthy = false);
        let granted = grant::by_resource(grants);
        for path in granted.values().flat_map(BTreeMap::values).filter(|path| !path.exists()) {
            tracing::warn!(path = %path.display(), "a granted device does not exist; pods get it once it does");
        }
        Self { file, granted, plugins: Mutex::default(), table: Mutex::new(table) }
    }

    /// Counts the devices by resource. A granted device is healthy while its file exists.
    pub(crate) fn count(&self) -> BTreeMap<String, DeviceCount> {
        self.update_table(|table| {
            for (resource, paths) in &self.granted {
                let health = paths.iter().map(|(id, path)| (id.clone(), path.exists()));
                table.devices.insert(resource.clone(), health.collect());
            }
            let counts = table.devices.iter().map(|(resource, health)| {
                let healthy = health.values().filter(|healthy| **healthy).count();
                (resource.clone(), DeviceCount { all: health.len(), healthy })
            });
            counts.collect()
        })
    }

    /// Assigns the devices that a container asks for, and adds them to its configuration.
    pub(crate) async fn assign(
        &self,
        pod: &Pod,
        container: &Container,
        config: &mut ContainerConfig,
    ) -> Result<(), DeviceError> {
        for (resource, amount) in resources::container_requests(container) {
            // An administrator may advertise extended resources that have no devices.
            if amount.is_zero() || !resources::is_extended(&resource) || !self.count().contains_key(&resource)
            {
                continue;
            }
            let claim = DeviceRequest {
                pod: spec::uid(pod).to_owned(),
                container: container.name.clone(),
                init: matches!(spec::container(pod, &container.name), Some((Role::Init, _))),
                count: usize::try_from(amount.value()).unwrap_or(usize::MAX),
                resource,
            };
            let Some(paths) = self.granted.get(&claim.resource) else {
                let allocation = Box::pin(self.allocate_from_plugin(&claim)).await;
                let allocation = allocation
                    .map_err(|source| DeviceError::Plugin { resource: claim.resource.clone(), source })?;
                add_allocation(config, &claim.resource, allocation);
                continue;
            };
            let ids = self.update_table(|table| table.assign(&claim, &[]))?;
            config.devices.extend(ids.iter().filter_map(|id| paths.get(id)).map(|path| Device {
                resource: claim.resource.clone(),
                host_path: path.clone(),
                container_path: path.clone(),
                permissions: "rw".to_owned(),
            }));
        }
        Ok(())
    }

    async fn allocate_from_plugin(&self, claim: &DeviceRequest) -> Result<proto::Allocation, PluginError> {
        let plugin = self.plugins.lock().get(&claim.resource).cloned().ok_or(PluginError::NotRegistered)?;
        let candidates = self.table.lock().candidates(claim)?;
        let preferred = plugin.preferred(candidates, claim.count).await?;
        // The table was unlocked during the call, so `assign` checks again which devices are free.
        let ids = self.update_table(|table| table.assign(claim, &preferred))?;
        plugin.allocate(ids).await
    }

    /// Frees the devices of the pods for whose UID `ended` is true.
    pub(crate) fn release(&self, ended: impl Fn(&str) -> bool) {
        self.update_table(|table| table.assigned.retain(|(claim, _)| !ended(&claim.pod)));
    }

    /// Edits the table, and stores it if it has changed.
    fn update_table<T>(&self, edit: impl FnOnce(&mut DeviceTable) -> T) -> T {
        let mut table = self.table.lock();
        let before = table.clone();
        let result = edit(&mut table);
        if *table != before
            && let Err(error) = write(&self.file, &table)
        {
            tracing::warn!(file = %self.file.display(), %error, "failed to store device assignments");
        }
        result
    }
}

fn write(file: &Path, table: &DeviceTable) -> io::Result<()> {
    kept::write_json(file, table)
}

/// Adds a plugin's answer to a container's configuration. The container's own variables and mounts take precedence.
fn add_allocation(config: &mut ContainerConfig, resource: &str, allocation: proto::Allocation) {
    config.env.splice(..0, allocation.envs);
    for proto::Mount { container_path, host_path, read_only } in allocation.mounts {
        if config.mounts.iter().all(|known| known.container_path != container_path) {
            config.host_mounts.push(container_path.clone());
            config.mounts.push(Mount { container_path, host_path: host_path.into(), read_only });
        }
    }
    config.devices.extend(allocation.devices.into_iter().map(|file| Device {
        resource: resource.to_owned(),
        host_path: file.host_path.into(),
        container_path: file.container_path.into(),
        permissions: file.permissions,
    }));
    config.linux.cdi_devices.extend(allocation.cdi_devices.into_iter().map(|device| device.name));
    config.linux.device_annotations.extend(allocation.annotations);
}
