//! Converts between the types of `sampan-cri` and those of the CRI. Pure.
//!
//! A sandbox's configuration is stored in an annotation of the sandbox, so that a restarted node and
//! containers that are created later find it there.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use sampan_cri::{
    ContainerConfig, ContainerExit, ContainerId, ContainerResources, ContainerState, ContainerStatus,
    LinuxContainer, PodRef, Profile, Propagation, SandboxConfig, SandboxId, SandboxStatus,
};

use crate::host_ports::Leads;
use crate::proto::cri;

/// The owner of a sandbox or container: the data directory of the node that created it. The node ignores all others.
pub(crate) const OWNER: &str = "sampan.dev/owner";
/// The pod's addresses with commas between them, for the CNI plugin.
const ADDRESS: &str = "sampan.dev/address";
/// The configuration of a sandbox.
const CONFIG: &str = "sampan.dev/sandbox";
/// The image of a container: its name in the pod's specification, and its ID.
const IMAGE: &str = "sampan.dev/image";
const IMAGE_ID: &str = "sampan.dev/image-id";
/// The sandbox of a container, which the CRI's container status does not contain.
const SANDBOX_ID: &str = "sampan.dev/sandbox-id";
/// The container's log file.
const LOG: &str = "sampan.dev/log";
/// The targets of the container's host ports.
const PORTS: &str = "sampan.dev/host-ports";
const UDP_PORTS: &str = "sampan.dev/host-ports-udp";

// Other tools (crictl, monitoring) identify pods by these labels.
const POD_NAME: &str = "io.kubernetes.pod.name";
const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
const POD_UID: &str = "io.kubernetes.pod.uid";
const CONTAINER_NAME: &str = "io.kubernetes.container.name";

/// The period of a CPU limit in microseconds.
const PERIOD: u64 = 100_000;
/// The least quota that the kernel accepts, in microseconds.
const LEAST_QUOTA: u64 = 1000;
/// The range of CPU weights (shares) of a control group.
const SHARES: (u64, u64) = (2, 262_144);

fn labels(owner: &str, pod: &PodRef) -> HashMap<String, String> {
    let pairs = [(OWNER, owner), (POD_NAME, &pod.name), (POD_NAMESPACE, &pod.namespace), (POD_UID, &pod.uid)];
    pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn pod(labels: &HashMap<String, String>) -> PodRef {
    let label = |key: &str| labels.get(key).cloned().unwrap_or_default();
    PodRef { namespace: label(POD_NAMESPACE), name: label(POD_NAME), uid: label(POD_UID) }
}

/// Converts the configuration of a sandbox.
pub(crate) fn sandbox(owner: &str, config: &SandboxConfig) -> cri::PodSandboxConfig {
    let mut annotations = HashMap::new();
    if let Ok(text) = serde_json::to_string(config) {
        annotations.insert(CONFIG.to_owned(), text);
    }
    if !config.addresses.is_empty() {
        let addresses: Vec<String> = config.addresses.iter().map(ToString::to_string).collect();
        annotations.insert(ADDRESS.to_owned(), addresses.join(","));
    }
    let dns = &config.dns;
    // Without servers the runtime copies the machine's `resolv.conf`.
    let dns = (!dns.servers.is_empty()).then(|| cri::DnsConfig {
        servers: dns.servers.iter().map(ToString::to_string).collect(),
        searches: dns.searches.clone(),
        options: dns.options.clone(),
    });
    cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: config.pod.name.clone(),
            uid: config.pod.uid.clone(),
            namespace: config.pod.namespace.clone(),
            attempt: config.attempt,
        }),
        // With the host's network runc cannot set a host name.
        hostname: if config.host_network { String::new() } else { config.hostname.clone() },
        log_directory: config.log_directory.to_string_lossy().into_owned(),
        dns_config: dns,
        labels: labels(owner, &config.pod),
        annotations,
        linux: Some(cri::LinuxPodSandboxConfig {
            cgroup_parent: String::new(),
            security_context: Some(cri::LinuxSandboxSecurityContext {
                namespace_options: Some(namespaces(config, None)),
                privileged: config.linux.privileged,
                seccomp: Some(profile(&Profile::RuntimeDefault)),
                ..Default::default()
            }),
            sysctls: config.linux.sysctls.clone().into_iter().collect(),
        }),
    }
}

fn namespaces(config: &SandboxConfig, beside: Option<&ContainerId>) -> cri::NamespaceOption {
    use cri::NamespaceMode as Mode;
    let linux = &config.linux;
    let node = |shared| if shared { Mode::Node } else { Mode::Pod };
    let pid = match beside {
        Some(_) => Mode::Target,
        None if linux.host_pid => Mode::Node,
        None if linux.shares_processes => Mode::Pod,
        None => Mode::Container,
    };
    cri::NamespaceOption {
        network: node(config.host_network).into(),
        pid: pid.into(),
        ipc: node(linux.host_ipc).into(),
        target_id: beside.map(|id| raw(&id.0).to_owned()).unwrap_or_default(),
    }
}

fn profile(profile: &Profile) -> cri::SecurityProfile {
    use cri::security_profile::ProfileType as Type;
    let (kind, path) = match profile {
        Profile::RuntimeDefault => (Type::RuntimeDefault, String::new()),
        Profile::Unset | Profile::Unconfined => (Type::Unconfined, String::new()),
        Profile::Localhost(path) => (Type::Localhost, path.clone()),
    };
    cri::SecurityProfile { profile_type: kind.into(), localhost_ref: path }
}

/// Converts the configuration of a container in its sandbox. `hosts` is the pod's hosts file.
pub(crate) fn container(
    owner: &str,
    (sandbox_id, sandbox): (&str, &SandboxConfig),
    hosts: &std::path::Path,
    leads: &Leads,
    config: ContainerConfig,
) -> cri::ContainerConfig {
    let mut labels = labels(owner, &sandbox.pod);
    labels.insert(CONTAINER_NAME.to_owned(), config.name.clone());
    let text = |path: &std::path::Path| path.to_string_lossy().into_owned();
    let mut mounts: Vec<cri::Mount> = config
        .mounts
        .iter()
        .map(|mount| cri::Mount {
            container_path: mount.container_path.clone(),
            host_path: text(&mount.host_path),
            readonly: mount.read_only,
            propagation: match config.linux.propagation.get(&mount.container_path) {
                None => cri::MountPropagation::PropagationPrivate,
                Some(Propagation::HostToContainer) => cri::MountPropagation::PropagationHostToContainer,
                Some(Propagation::Bidirectional) => cri::MountPropagation::PropagationBidirectional,
            }
            .into(),
            ..Default::default()
        })
        .collect();
    if !mounts.iter().any(|mount| mount.container_path == "/etc/hosts") {
        let (container_path, host_path) = ("/etc/hosts".to_owned(), text(hosts));
        mounts.push(cri::Mount { container_path, host_path, ..Default::default() });
    }
    let security = security(sandbox, &config.linux, config.read_only_root);
    cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name: config.name, attempt: config.attempt }),
        image: Some(cri::ImageSpec { image: config.image_id.clone(), ..Default::default() }),
        command: config.command,
        args: config.args,
        working_dir: config.working_dir.unwrap_or_default(),
        envs: config.env.into_iter().map(|(key, value)| cri::KeyValue { key, value }).collect(),
        mounts,
        labels,
        annotations: HashMap::from([
            (IMAGE.to_owned(), config.image),
            (IMAGE_ID.to_owned(), config.image_id),
            (SANDBOX_ID.to_owned(), sandbox_id.to_owned()),
            (LOG.to_owned(), text(&sandbox.log_directory.join(&config.log_path))),
            (PORTS.to_owned(), serde_json::to_string(&leads.tcp).unwrap_or_default()),
            (UDP_PORTS.to_owned(), serde_json::to_string(&leads.udp).unwrap_or_default()),
        ]),
        log_path: text(&config.log_path),
        stdin: config.stdin,
        stdin_once: config.stdin_once,
        tty: config.tty,
        linux: Some(cri::LinuxContainerConfig {
            resources: Some(cri::LinuxContainerResources {
                oom_score_adj: config.linux.oom_score,
                ..resources(config.resources)
            }),
            security_context: Some(security),
        }),
    }
}

/// Files of the kernel that containers cannot see.
const MASKED: [&str; 11] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
];
/// Files of the kernel that containers can read but not write.
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

fn security(
    sandbox: &SandboxConfig,
    linux: &LinuxContainer,
    read_only_root: bool,
) -> cri::LinuxContainerSecurityContext {
    let number = |id: Option<i64>| id.map(|value| cri::Int64Value { value });
    // The lists must be sent: without them, the container runtime hides nothing.
    let hidden = |paths: &[&str]| {
        let hides = !linux.privileged && !linux.unmasked_proc;
        paths.iter().filter(|_| hides).map(|path| (*path).to_owned()).collect()
    };
    cri::LinuxContainerSecurityContext {
        capabilities: Some(cri::Capability {
            add_capabilities: linux.more_capabilities.clone(),
            drop_capabilities: linux.fewer_capabilities.clone(),
        }),
        privileged: linux.privileged,
        namespace_options: Some(namespaces(sandbox, linux.beside.as_ref())),
        selinux_options: linux.selinux.as_ref().map(|label| cri::SeLinuxOption {
            user: label.user.clone(),
            role: label.role.clone(),
            r#type: label.kind.clone(),
            level: label.level.clone(),
        }),
        run_as_user: number(linux.user),
        run_as_group: number(linux.group),
        readonly_rootfs: read_only_root,
        supplemental_groups: linux.groups.clone(),
        no_new_privs: linux.no_more_privileges,
        seccomp: Some(profile(&linux.seccomp)),
        masked_paths: hidden(&MASKED),
        readonly_paths: hidden(&READ_ONLY),
        // If it is not specified, the runtime's default applies, if the machine has AppArmor.
        apparmor: (linux.apparmor != Profile::Unset).then(|| profile(&linux.apparmor)),
        ..Default::default()
    }
}

/// Converts resource limits and requests to settings of control groups.
pub(crate) fn resources(resources: ContainerResources) -> cri::LinuxContainerResources {
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let shares = resources.cpu_request_millis.unwrap_or(0).saturating_mul(1024) / 1000;
    let quota =
        resources.cpu_limit_millis.map(|millis| (millis.saturating_mul(PERIOD) / 1000).max(LEAST_QUOTA));
    cri::LinuxContainerResources {
        cpu_period: signed(PERIOD),
        cpu_quota: quota.map_or(0, signed),
        cpu_shares: signed(shares.clamp(SHARES.0, SHARES.1)),
        memory_limit_in_bytes: resources.memory_limit_bytes.map_or(0, signed),
        oom_score_adj: 0,
    }
}

/// The configuration of a sandbox, if this node created it.
pub(crate) fn sandbox_config(annotations: &HashMap<String, String>) -> Option<SandboxConfig> {
    serde_json::from_str(annotations.get(CONFIG)?).ok()
}

/// Converts a sandbox in the runtime's list.
pub(crate) fn sandbox_status(scheme: &str, found: &cri::PodSandbox) -> SandboxStatus {
    let config = sandbox_config(&found.annotations);
    SandboxStatus {
        id: SandboxId(format!("{scheme}://{}", found.id)),
        pod: pod(&found.labels),
        attempt: found.metadata.as_ref().map_or(0, |metadata| metadata.attempt),
        ready: found.state == i32::from(cri::PodSandboxState::SandboxReady),
        created_at: time(found.created_at),
        addresses: config.map(|config| config.addresses).unwrap_or_default(),
    }
}

/// Converts a container's status.
pub(crate) fn container_status(scheme: &str, found: &cri::ContainerStatus) -> ContainerStatus {
    let annotation = |key: &str| found.annotations.get(key).cloned();
    let metadata = found.metadata.clone().unwrap_or_default();
    ContainerStatus {
        id: ContainerId(format!("{scheme}://{}", found.id)),
        sandbox: SandboxId(format!("{scheme}://{}", annotation(SANDBOX_ID).unwrap_or_default())),
        pod: pod(&found.labels),
        name: metadata.name,
        attempt: metadata.attempt,
        image: annotation(IMAGE).unwrap_or_default(),
        image_id: annotation(IMAGE_ID).unwrap_or_default(),
        created_at: time(found.created_at),
        state: state(found),
        log_path: PathBuf::from(&found.log_path),
    }
}

fn state(found: &cri::ContainerStatus) -> ContainerState {
    match cri::ContainerState::try_from(found.state) {
        Ok(cri::ContainerState::ContainerCreated) => ContainerState::Created,
        Ok(cri::ContainerState::ContainerRunning) => {
            ContainerState::Running { started_at: time(found.started_at) }
        }
        Ok(cri::ContainerState::ContainerExited) => ContainerState::Exited(ContainerExit {
            code: found.exit_code,
            reason: match (found.reason.as_str(), found.exit_code) {
                ("", 0) => "Completed".to_owned(),
                ("", _) => "Error".to_owned(),
                (reason, _) => reason.to_owned(),
            },
            message: found.message.clone(),
            // If a container ends immediately, the runtime may record its start after its end.
            started_at: (found.started_at > 0).then(|| time(found.started_at.min(found.finished_at))),
            finished_at: time(found.finished_at),
        }),
        Ok(cri::ContainerState::ContainerUnknown) | Err(_) => ContainerState::Exited(ContainerExit {
            code: 255,
            reason: "Unknown".to_owned(),
            message: found.message.clone(),
            started_at: (found.started_at > 0).then(|| time(found.started_at)),
            finished_at: SystemTime::now(),
        }),
    }
}

fn time(nanoseconds: i64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(0))
}

/// Removes the runtime's scheme from an ID.
pub(crate) fn raw(id: &str) -> &str {
    id.split_once("://").map_or(id, |(_, raw)| raw)
}

/// The log file of a listed container.
pub(crate) fn log_path(found: &cri::Container) -> Option<PathBuf> {
    found.annotations.get(LOG).map(PathBuf::from)
}

/// The targets of a listed container's host ports.
pub(crate) fn leads(found: &cri::Container) -> Leads {
    let noted = |key: &str| {
        found.annotations.get(key).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    };
    Leads { tcp: noted(PORTS), udp: noted(UDP_PORTS) }
}

/// The pod in a sandbox's or container's labels.
pub(crate) fn pod_of(labels: &HashMap<String, String>) -> PodRef {
    pod(labels)
}

#[cfg(test)]
pub(crate) mod tests {
    use sampan_cri::{DnsConfig, LinuxSandbox};

    use super::*;

    pub(crate) fn sandbox() -> SandboxConfig {
        SandboxConfig {
            pod: PodRef { namespace: "default".into(), name: "web".into(), uid: "u1".into() },
            attempt: 2,
            hostname: "web".into(),
            addresses: vec!["10.42.0.7".parse().unwrap()],
            host_network: false,
            log_directory: "/var/log/pods/default_web_u1".into(),
            host_aliases: vec![],
            dns: DnsConfig::default(),
            linux: LinuxSandbox::default(),
        }
    }

    #[test]
    fn a_sandboxs_configuration_is_restored_from_its_annotation() {
        let made = super::sandbox("/data", &sandbox());
        assert_eq!(made.labels[OWNER], "/data");
        assert_eq!(made.annotations[ADDRESS], "10.42.0.7");
        assert!(made.dns_config.is_none());
        let listed = cri::PodSandbox {
            id: "ab".into(),
            metadata: made.metadata,
            labels: made.labels,
            annotations: made.annotations.clone(),
            ..Default::default()
        };
        let status = sandbox_status("containerd", &listed);
        assert_eq!((status.id.0.as_str(), status.attempt, status.ready), ("containerd://ab", 2, true));
        assert_eq!((status.pod, status.addresses), (sandbox().pod, sandbox().addresses));
        assert_eq!(sandbox_config(&made.annotations), Some(sandbox()));
    }

    #[test]
    fn namespaces_are_the_containers_own_unless_the_pod_says_otherwise() {
        use cri::NamespaceMode::{Container, Node, Pod, Target};
        let with = |change: fn(&mut SandboxConfig)| {
            let mut config = sandbox();
            change(&mut config);
            config
        };
        let other = ContainerId("containerd://ab".into());
        for (config, beside, expected) in [
            (sandbox(), None, [Pod, Container, Pod]),
            (with(|c| c.linux.shares_processes = true), None, [Pod, Pod, Pod]),
            (with(|c| c.linux.host_pid = true), None, [Pod, Node, Pod]),
            (with(|c| (c.host_network, c.linux.host_ipc) = (true, true)), None, [Node, Container, Node]),
            (sandbox(), Some(&other), [Pod, Target, Pod]),
        ] {
            let found = namespaces(&config, beside);
            assert_eq!([found.network, found.pid, found.ipc], expected.map(i32::from), "{config:?}");
            assert_eq!(found.target_id, if beside.is_some() { "ab" } else { "" });
        }
    }

    #[test]
    fn resources_become_settings_of_control_groups() {
        for (limit, request, memory, expected) in [
            (None, None, None, (0, 2, 0)),
            (Some(500), Some(250), Some(64 << 20), (50_000, 256, 64 << 20)),
            (Some(1), Some(1), None, (1000, 2, 0)),
        ] {
            let found = resources(ContainerResources {
                cpu_limit_millis: limit,
                cpu_request_millis: request,
                memory_limit_bytes: memory,
            });
            assert_eq!((found.cpu_quota, found.cpu_shares, found.memory_limit_in_bytes), expected);
        }
    }

    #[test]
    fn ends_have_a_reason() {
        let ended = |state: cri::ContainerState, exit_code, reason: &str| {
            let found = cri::ContainerStatus {
                state: state.into(),
                exit_code,
                reason: reason.into(),
                ..Default::default()
            };
            match super::state(&found) {
                ContainerState::Exited(exit) => (exit.code, exit.reason),
                other => panic!("{other:?}"),
            }
        };
        use cri::ContainerState::{ContainerExited, ContainerUnknown};
        assert_eq!(ended(ContainerExited, 0, ""), (0, "Completed".into()));
        assert_eq!(ended(ContainerExited, 3, ""), (3, "Error".into()));
        assert_eq!(ended(ContainerExited, 137, "OOMKilled"), (137, "OOMKilled".into()));
        assert_eq!(ended(ContainerUnknown, 0, ""), (255, "Unknown".into()));
        let late = cri::ContainerStatus { state: 2, started_at: 7, finished_at: 5, ..Default::default() };
        let ContainerState::Exited(exit) = super::state(&late) else { panic!("it has ended") };
        assert_eq!(exit.started_at, Some(exit.finished_at));
    }
}
