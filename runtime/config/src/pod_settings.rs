//! The node's settings for its pods, validated.

use std::path::{Path, PathBuf};
use std::time::Duration;

use sampan_kubelet::devices::Grant;
use sampan_kubelet::eviction::{Eviction, thresholds};
use sampan_kubelet::{LogStorage, Reserved};
use sampan_resources::MemoryPlan;
use sampan_wasm::{Budget, Rotation};

use crate::args::{LogStorageArg, PodArgs};
use sampan_base::error::CommandError;
use sampan_base::mode::Mode;

/// The default folder in the data directory.
const STATIC_PODS_DIR: &str = "static-pods";
/// The default size of a container's log in memory.
const MEMORY_LOGS: Rotation = Rotation { max_bytes: 128 << 10, max_files: 2 };

const MIB: u64 = 1 << 20;
/// The most memory that sampan keeps for itself. A machine where this is reached has room for eviction to react in time.
const MAX_RESERVED: u64 = 256 * MIB;
/// The memory that pods get at the cost of sampan's code: it is enough for 20 small HTTP handlers.
const MIN_ALLOCATABLE: u64 = 8 * MIB;

/// The node's settings for its pods.
#[derive(Clone, Debug)]
pub struct PodSettings {
    /// The file or folder with static pods.
    pub manifests: PathBuf,
    /// The devices that containers may request.
    pub devices: Vec<Grant>,
    /// Where device plugins register; `None`: the kubelet's usual directory if the node runs Linux containers.
    pub device_plugin_dir: Option<PathBuf>,
    /// The thresholds and periods of evictions.
    pub eviction: Eviction,
    /// The value that the node gives its annotation for autonomy.
    pub autonomy: Option<String>,
    /// The resources that pods cannot have.
    pub reserved: Reserved,
    /// Whether the machine is too small for both the pods and sampan's code in the page cache.
    pub is_cramped: bool,
    /// The size limits of a container's log.
    pub logs: Rotation,
    /// Whether containers' logs are on the disk or in memory.
    pub log_storage: LogStorage,
    /// How long a container's lines may be buffered.
    pub log_flush_interval: Duration,
    /// How long all pods may take to end when the node stops.
    pub shutdown_grace: Duration,
    /// The part of that time for critical pods, which end last.
    pub shutdown_grace_critical: Duration,
}

impl PodSettings {
    pub(crate) fn new(mode: Mode, args: PodArgs, data_dir: &Path) -> Result<Self, CommandError> {
        let thresholds = thresholds::parse(thresholds::Flags {
            hard: args.eviction_hard.as_deref(),
            soft: &args.eviction_soft,
            soft_grace_period: &args.eviction_soft_grace_period,
            reclaim: &args.eviction_minimum_reclaim,
        });
        let (grace, critical) = (args.shutdown_grace_period, args.shutdown_grace_period_critical_pods);
        if critical > grace {
            return Err(CommandError::new(format!(
                "--shutdown-grace-period-critical-pods {critical:?} must not be more than --shutdown-grace-period {grace:?}"
            )));
        }
        if args.device_plugin_dir.is_some() {
            sampan_base::system::require_linux("--device-plugin-dir")?;
        }
        let (log_storage, logs, log_flush_interval) = match args.container_log_storage {
            LogStorageArg::Disk => (LogStorage::Disk, Rotation::default(), args.container_log_flush_interval),
            LogStorageArg::Memory => (LogStorage::Memory, MEMORY_LOGS, Duration::ZERO),
        };
        Ok(Self {
            manifests: args.pod_manifest_path.unwrap_or_else(|| data_dir.join(STATIC_PODS_DIR)),
            autonomy: args.autonomous,
            devices: args.device,
            device_plugin_dir: args.device_plugin_dir,
            is_cramped: is_cramped(mode, sampan_resources::memory().total),
            reserved: Reserved::total(
                args.kube_reserved.unwrap_or_default(),
                args.system_reserved.unwrap_or_default(),
                own_memory(mode),
            ),
            eviction: Eviction {
                thresholds: thresholds.map_err(CommandError::new)?,
                transition: args.eviction_pressure_transition_period,
                pod_grace: args.eviction_max_pod_grace_period,
            },
            logs: Rotation {
                max_bytes: args.container_log_max_size.unwrap_or(logs.max_bytes),
                max_files: args.container_log_max_files.map_or(logs.max_files, usize::from),
            },
            log_storage,
            log_flush_interval,
            shutdown_grace: grace,
            shutdown_grace_critical: critical,
        })
    }
}

/// The memory that sampan keeps for itself on this machine, unless `--kube-reserved` names an amount.
pub fn own_memory(mode: Mode) -> u64 {
    reserved_memory(mode, sampan_resources::memory().total)
}

/// The memory that a server with `total` bytes has for pods, with the default settings.
pub fn memory_for_pods(total: u64) -> u64 {
    let reserved =
        Reserved::total(Reserved::default(), Reserved::default(), reserved_memory(Mode::Server, total));
    reserved.allocatable_memory(total, &Eviction::default())
}

/// Whether pods get memory that sampan's own code would need.
fn is_cramped(mode: Mode, total: u64) -> bool {
    total > 0 && reserved_memory(mode, total) < needed_memory(mode, total, CodeCache::Whole)
}

/// How much of the code in regular use stays in the page cache.
#[derive(Clone, Copy)]
enum CodeCache {
    Whole,
    /// Sampan still works then, but slowly.
    Half,
}

/// The bytes of a machine with `total` that pods cannot have, beyond the default threshold of eviction.
fn reserved_memory(mode: Mode, total: u64) -> u64 {
    let beside_pods = (total - total / 10).saturating_sub(MIN_ALLOCATABLE).next_multiple_of(MIB);
    needed_memory(mode, total, CodeCache::Whole).min(beside_pods).max(needed_memory(
        mode,
        total,
        CodeCache::Half,
    ))
}

fn needed_memory(mode: Mode, total: u64, cache: CodeCache) -> u64 {
    let plan = MemoryPlan::new(total);
    // Measured as docs/requirements.md says: the idle heap with the kernel's memory, and the code in regular use.
    let (idle, code, objects) = match mode {
        Mode::Dev | Mode::Server => (18 * MIB, 26 * MIB, plan.objects()),
        Mode::Agent => (11 * MIB, 22 * MIB, 0),
    };
    let code = match cache {
        CodeCache::Whole => code,
        CodeCache::Half => code / 2,
    };
    // Eviction keeps a tenth of the machine available, and code in the page cache counts as available.
    let code = code.saturating_sub(total / 10);
    (idle + code + objects + plan.budget()).next_multiple_of(MIB).min(MAX_RESERVED)
}

/// What the WebAssembly containers of this machine may have together: the node's allocatable memory.
pub fn budget(reserved: &Reserved, eviction: &Eviction) -> Budget {
    let machine = Budget::default();
    Budget { memory: reserved.allocatable_memory(machine.memory, eviction), ..machine }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_working_set_the_budget_and_the_objects_are_reserved() {
        for (machine, server, agent) in
            [(40, 35, 28), (48, 36, 35), (64, 50, 35), (128, 60, 37), (256, 79, 43), (4096, 256, 256)]
        {
            let reserved = [Mode::Server, Mode::Agent].map(|mode| reserved_memory(mode, machine * MIB));
            assert_eq!(reserved, [server * MIB, agent * MIB], "{machine}");
        }
        let sizes =
            [(Mode::Server, 56), (Mode::Server, 64), (Mode::Agent, 40), (Mode::Agent, 48), (Mode::Agent, 0)];
        assert_eq!(
            sizes.map(|(mode, machine)| is_cramped(mode, machine * MIB)),
            [true, false, true, false, false]
        );
    }
}
