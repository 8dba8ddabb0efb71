//! The control groups of pods and of their QoS classes, laid out as in Kubernetes: `kubepods/burstable/podUID`.
//!
//! The runtime creates a pod's group as the parent of its sandbox, and limits the containers. This module limits and
//! removes the pod's group: through the kernel's files, or through systemd if the runtime uses that.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use sampan_cri::{QosClass, SandboxConfig};
use sampan_util::bounded;

use crate::convert;

/// Where the groups are mounted.
pub(crate) const ROOT: &str = "/sys/fs/cgroup";

/// Who manages the control groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Driver {
    /// Each program writes the kernel's files (`cgroupfs`).
    Files,
    /// Groups are slices of systemd, which would overwrite the files.
    Systemd,
}

impl Driver {
    /// The absolute path of a sandbox's group in a hierarchy.
    pub(crate) fn path(self, config: &SandboxConfig) -> Option<String> {
        let class = match config.linux.cgroup.as_ref()?.class {
            QosClass::Guaranteed => None,
            QosClass::Burstable => Some("burstable"),
            QosClass::BestEffort => Some("besteffort"),
        };
        // A later sandbox has a group of its own, because the earlier one is removed while it runs.
        let pod = match config.attempt {
            0 => format!("pod{}", config.pod.uid),
            attempt => format!("pod{}_{attempt}", config.pod.uid),
        };
        let mut slice = Vec::new();
        let parts = [Some("kubepods"), class, Some(&pod)].into_iter().flatten().map(|name| match self {
            Self::Files => format!("/{name}"),
            Self::Systemd => {
                slice.push(name.replace('-', "_"));
                format!("/{}.slice", slice.join("-"))
            }
        });
        Some(parts.collect())
    }
}

/// Files that the runtime writes in each container's group. With version 2, a container that runs out of memory is
/// killed as a whole, as in Kubernetes, and does not go on without one of its processes.
pub(crate) fn container_files(root: &Path) -> HashMap<String, String> {
    let file = has_in_version_2(root, "memory").then(|| ("memory.oom.group".to_owned(), "1".to_owned()));
    file.into_iter().collect()
}

/// Whether huge pages can be limited. If not, containerd ignores such limits, but CRI-O fails to create the container.
pub(crate) fn limits_huge_pages(root: &Path) -> bool {
    root.join("hugetlb").exists() || has_in_version_2(root, "hugetlb")
}

/// Why memory limits cannot hold, with the cure, if the kernel has its memory controller off. Raspberry Pi OS does.
#[must_use]
pub fn missing_memory_controller() -> Option<&'static str> {
    let cure = "the kernel's memory controller is off: add 'cgroup_enable=memory' to the line in /boot/firmware/cmdline.txt \
                (other systems: to the kernel's command line), and reboot";
    lacks_memory_controller(Path::new(ROOT)).then_some(cure)
}

/// A machine without any controller has another fault, which the runtime reports.
fn lacks_memory_controller(root: &Path) -> bool {
    let has = |controller| root.join(controller).exists() || has_in_version_2(root, controller);
    has("cpu") && !has("memory")
}

fn has_in_version_2(root: &Path, controller: &str) -> bool {
    let controllers = bounded::read_small_string(root.join("cgroup.controllers")).unwrap_or_default();
    controllers.split_whitespace().any(|name| name == controller)
}

/// A page size in bytes as the kernel names it: `2MB`.
pub(crate) fn page_size(bytes: u64) -> String {
    match bytes.trailing_zeros() {
        30.. => format!("{}GB", bytes >> 30),
        20.. => format!("{}MB", bytes >> 20),
        _ => format!("{}KB", bytes >> 10),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    /// A hierarchy for each controller.
    V1,
    /// One hierarchy.
    V2,
}

/// One setting of a group; `None` is no limit.
#[derive(Clone, Copy, Debug)]
enum Setting {
    /// The CPU weight in the version's own unit.
    Weight(i64),
    /// Microseconds of CPU in the kernel's default period of 100 ms.
    Quota(Option<i64>),
    Memory(Option<u64>),
    HugePages {
        size: u64,
        bytes: u64,
    },
}

fn or(limit: Option<impl ToString>, unlimited: &str) -> String {
    limit.map_or_else(|| unlimited.to_owned(), |limit| limit.to_string())
}

impl Setting {
    /// The kernel's file and its content.
    fn file(self, version: Version) -> (String, String) {
        use Version::{V1, V2};
        match (self, version) {
            (Self::Weight(weight), V1) => ("cpu.shares".into(), weight.clamp(2, 262_144).to_string()),
            (Self::Weight(weight), V2) => ("cpu.weight".into(), weight.clamp(1, 10_000).to_string()),
            (Self::Quota(quota), V1) => ("cpu.cfs_quota_us".into(), or(quota, "-1")),
            (Self::Quota(quota), V2) => ("cpu.max".into(), or(quota, "max")),
            (Self::Memory(bytes), V1) => ("memory.limit_in_bytes".into(), or(bytes, "-1")),
            (Self::Memory(bytes), V2) => ("memory.max".into(), or(bytes, "max")),
            (Self::HugePages { size, bytes }, _) => {
                let limit = if version == V1 { "limit_in_bytes" } else { "max" };
                (format!("hugetlb.{}.{limit}", page_size(size)), bytes.to_string())
            }
        }
    }

    /// The property of a slice; `None` if systemd leaves the file alone.
    fn property(self, version: Version) -> Option<String> {
        let (weight, memory) = match version {
            Version::V1 => ("CPUShares", "MemoryLimit"),
            Version::V2 => ("CPUWeight", "MemoryMax"),
        };
        Some(match self {
            Self::Weight(_) => format!("{weight}={}", self.file(version).1),
            Self::Quota(quota) => {
                format!(
                    "CPUQuota={}",
                    or(quota.map(|quota| format!("{}%", quota.unsigned_abs().div_ceil(1000))), "")
                )
            }
            Self::Memory(bytes) => format!("{memory}={}", or(bytes, "infinity")),
            Self::HugePages { .. } => return None,
        })
    }
}

/// The machine's control groups. All methods block.
#[derive(Debug)]
pub(crate) struct Cgroups {
    root: PathBuf,
    version: Version,
    driver: Driver,
}

impl Cgroups {
    /// The groups that are mounted at `root`.
    pub(crate) fn new(root: &Path, driver: Driver) -> Self {
        let version = if root.join("cgroup.controllers").exists() { Version::V2 } else { Version::V1 };
        Self { root: root.to_owned(), version, driver }
    }

    /// Sets the limits of a sandbox's group, and the weight of its class.
    pub(crate) fn limit(&self, config: &SandboxConfig) -> io::Result<()> {
        let Some((group, pod)) = self.driver.path(config).zip(config.linux.cgroup.as_ref()) else {
            return Ok(());
        };
        let cpu = convert::resources(pod.resources);
        let weight = match self.version {
            Version::V1 => cpu.cpu_shares,
            // Kubernetes maps the range of shares linearly to the range of weights.
            Version::V2 => 1 + (cpu.cpu_shares - 2) * 9999 / 262_142,
        };
        let memory = pod.resources.memory_limit_bytes;
        let quota = Some(cpu.cpu_quota).filter(|quota| *quota > 0);
        let mut settings = vec![Setting::Weight(weight), Setting::Quota(quota)];
        settings.extend(
            pod.huge_pages.iter().map(|(size, bytes)| Setting::HugePages { size: *size, bytes: *bytes }),
        );
        // Below the present usage, version 1 refuses a limit, but version 2 kills programs.
        let stat = bounded::read_small_string(self.group_directory("memory", &group).join("memory.stat"))
            .unwrap_or_default();
        let bytes = |name| stat.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
        let used = bytes("anon ").map(|heap| heap + bytes("shmem ").unwrap_or_default());
        let fits = memory.zip(used).is_none_or(|(limit, used)| used <= limit);
        settings.extend(fits.then_some(Setting::Memory(memory)));
        self.set(&group, &settings)?;
        self.weigh_class(&group, pod.class)?;
        if fits { Ok(()) } else { Err(io::Error::other("the pod uses more memory than its new limit")) }
    }

    /// Removes the group of a sandbox that has ended.
    pub(crate) fn remove(&self, config: &SandboxConfig) -> io::Result<()> {
        let Some((group, pod)) = self.driver.path(config).zip(config.linux.cgroup.as_ref()) else {
            return Ok(());
        };
        self.remove_group(&group)?;
        self.weigh_class(&group, pod.class)
    }

    /// Removes the groups of the classes and their parent, except those that have pods: another kubelet may use them.
    fn remove_classes(&self) -> io::Result<()> {
        let groups = match self.driver {
            Driver::Files => ["/kubepods/burstable", "/kubepods/besteffort", "/kubepods"],
            Driver::Systemd => [
                "/kubepods.slice/kubepods-burstable.slice",
                "/kubepods.slice/kubepods-besteffort.slice",
                "/kubepods.slice",
            ],
        };
        let has_children = |path: &PathBuf| {
            fs::read_dir(path).into_iter().flatten().flatten().any(|entry| entry.path().is_dir())
        };
        for group in groups {
            let directories = self.directories(group)?;
            if directories.iter().any(|path| path.exists()) && !directories.iter().any(has_children) {
                self.remove_group(group)?;
            }
        }
        Ok(())
    }

    fn remove_group(&self, group: &str) -> io::Result<()> {
        if self.driver == Driver::Systemd {
            systemctl(&["stop"], group, &[])?;
            systemctl(&["revert", "--no-reload"], group, &[])?;
        }
        self.directories(group)?.into_iter().try_for_each(|path| unless_missing(fs::remove_dir(path)))
    }

    /// A group's directory in each hierarchy.
    fn directories(&self, group: &str) -> io::Result<Vec<PathBuf>> {
        let group = group.trim_start_matches('/');
        Ok(match self.version {
            Version::V1 => {
                fs::read_dir(&self.root)?.flatten().map(|entry| entry.path().join(group)).collect()
            }
            Version::V2 => vec![self.root.join(group)],
        })
    }

    /// Sets the weight of a pod's class: burstable pods together get what they request, best-effort pods the least.
    fn weigh_class(&self, pod: &str, class: QosClass) -> io::Result<()> {
        let group = pod.rsplit_once('/').map_or(pod, |(parent, _)| parent);
        let (file, _) = Setting::Weight(0).file(self.version);
        let read = |pod: fs::DirEntry| {
            bounded::read_small_string(pod.path().join(&file)).ok()?.trim().parse::<i64>().ok()
        };
        let weight = match class {
            QosClass::Guaranteed => return Ok(()),
            QosClass::Burstable => fs::read_dir(self.group_directory("cpu", group))
                .into_iter()
                .flatten()
                .flatten()
                .filter_map(read)
                .sum(),
            QosClass::BestEffort => 0,
        };
        self.set(group, &[Setting::Weight(weight)])
    }

    /// Applies all settings that it can; returns the first error. Controllers that the kernel lacks are skipped.
    fn set(&self, group: &str, settings: &[Setting]) -> io::Result<()> {
        let (mut properties, mut result) = (Vec::new(), Ok(()));
        for setting in settings {
            if let Some(property) = setting.property(self.version).filter(|_| self.driver == Driver::Systemd)
            {
                properties.push(property);
                continue;
            }
            let (file, content) = setting.file(self.version);
            let path = self.group_directory(file.split('.').next().unwrap_or_default(), group).join(&file);
            if path.exists() {
                let named = |error| io::Error::other(format!("{}: {error}", path.display()));
                result = result.and(fs::write(&path, content).map_err(named));
            }
        }
        if properties.is_empty() {
            result
        } else {
            result.and(systemctl(&["set-property", "--runtime"], group, &properties))
        }
    }

    fn group_directory(&self, controller: &str, group: &str) -> PathBuf {
        let hierarchy = if self.version == Version::V1 { controller } else { "" };
        self.root.join(hierarchy).join(group.trim_start_matches('/'))
    }
}

/// Removes `kubepods` and the groups of the QoS classes in it, unless they have pods. Blocking.
///
/// # Errors
/// When the kernel or systemd refuses.
pub fn remove_class_cgroups() -> io::Result<()> {
    [Driver::Files, Driver::Systemd]
        .into_iter()
        .try_for_each(|driver| Cgroups::new(Path::new(ROOT), driver).remove_classes())
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn systemctl(command: &[&str], group: &str, properties: &[String]) -> io::Result<()> {
    let slice = group.rsplit('/').next().unwrap_or(group);
    let output = Command::new("systemctl").args(command).arg(slice).args(properties).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("systemctl: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

#[cfg(test)]
mod tests {
    use sampan_cri::{ContainerResources, PodCgroup};

    use super::*;

    fn sandbox(class: QosClass) -> SandboxConfig {
        let mut config = convert::tests::sandbox();
        let resources = ContainerResources {
            cpu_limit_millis: Some(1500),
            cpu_request_millis: Some(1000),
            memory_limit_bytes: Some(8192),
            memory_request_bytes: None,
        };
        config.linux.cgroup = Some(PodCgroup { class, resources, huge_pages: [(2 << 20, 0)].into() });
        (config.pod.uid, config.attempt) = ("a-b".into(), 0);
        config
    }

    #[test]
    fn groups_have_kubernetes_names() {
        assert_eq!(Driver::Files.path(&sandbox(QosClass::Guaranteed)).unwrap(), "/kubepods/poda-b");
        assert_eq!(
            Driver::Systemd.path(&sandbox(QosClass::BestEffort)).unwrap(),
            "/kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-poda_b.slice"
        );
        assert_eq!(Driver::Files.path(&convert::tests::sandbox()), None);
        assert_eq!([64 << 10, 2 << 20, 1 << 30].map(page_size), ["64KB", "2MB", "1GB"]);
    }

    #[test]
    fn the_groups_of_classes_are_removed_unless_they_have_pods() {
        let root = tempfile::tempdir().unwrap();
        for group in ["cpu/kubepods/besteffort", "cpu/kubepods/burstable", "memory/kubepods/burstable/pod1"] {
            fs::create_dir_all(root.path().join(group)).unwrap();
        }
        let remove = || Cgroups::new(root.path(), Driver::Files).remove_classes().unwrap();
        let exists = |group: &str| root.path().join(group).exists();
        remove();
        assert!(!exists("cpu/kubepods/besteffort") && exists("cpu/kubepods/burstable"));
        fs::remove_dir(root.path().join("memory/kubepods/burstable/pod1")).unwrap();
        remove();
        assert!(!exists("cpu/kubepods") && !exists("memory/kubepods"));
    }

    #[test]
    fn slices_get_properties() {
        let settings =
            [Setting::Weight(0), Setting::Quota(Some(25_500)), Setting::Quota(None), Setting::Memory(None)];
        let found = settings.map(|setting| setting.property(Version::V2).unwrap());
        assert_eq!(found, ["CPUWeight=1", "CPUQuota=26%", "CPUQuota=", "MemoryMax=infinity"]);
    }

    #[test]
    fn a_memory_controller_that_is_off_is_noticed() {
        for (files, text, is_off) in [
            (&["cpu"][..], "", true),
            (&["cpu", "memory"], "", false),
            (&["cgroup.controllers"], "cpuset cpu io pids", true),
            (&["cgroup.controllers"], "cpuset cpu io memory pids", false),
            (&[], "", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            for file in files {
                fs::write(root.path().join(file), text).unwrap();
            }
            assert_eq!(lacks_memory_controller(root.path()), is_off, "{files:?}: {text}");
        }
    }

    #[test]
    fn huge_pages_are_limited_only_with_their_controller() {
        for (file, text, limits) in [
            ("memory", "", false),
            ("hugetlb", "", true),
            ("cgroup.controllers", "cpu memory", false),
            ("cgroup.controllers", "cpu hugetlb memory", true),
        ] {
            let root = tempfile::tempdir().unwrap();
            fs::write(root.path().join(file), text).unwrap();
            assert_eq!(limits_huge_pages(root.path()), limits, "{file}: {text}");
        }
    }

    #[test]
    fn version_2_limits_the_pod_and_weighs_its_class() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cgroup.controllers"), "cpu memory hugetlb").unwrap();
        let class = root.path().join("kubepods/burstable");
        let expected = [
            ("poda-b/cpu.weight", "39"),
            ("poda-b/cpu.max", "150000"),
            ("poda-b/memory.max", "8192"),
            ("poda-b/hugetlb.2MB.max", "0"),
            ("other/cpu.weight", "5"),
            ("cpu.weight", "44"),
        ];
        for (file, _) in expected {
            fs::create_dir_all(class.join(file).parent().unwrap()).unwrap();
            fs::write(class.join(file), "5").unwrap();
        }
        let limit = || Cgroups::new(root.path(), Driver::Files).limit(&sandbox(QosClass::Burstable));
        let read = |file| fs::read_to_string(class.join(file)).unwrap();
        fs::write(class.join("poda-b/memory.stat"), "anon 4096\nshmem 4904\n").unwrap();
        assert!(limit().is_err());
        assert_eq!(read("poda-b/memory.max"), "5", "a limit below the usage is not set");
        fs::write(class.join("poda-b/memory.stat"), "anon 4096\n").unwrap();
        limit().unwrap();
        for (file, content) in expected {
            assert_eq!(read(file), content, "{file}");
        }
    }

    #[test]
    fn containers_are_killed_as_a_whole_only_where_the_kernel_can() {
        let root = tempfile::tempdir().unwrap();
        assert!(container_files(root.path()).is_empty(), "version 1");
        for (controllers, expected) in [("cpu pids\n", false), ("cpu memory\n", true)] {
            fs::write(root.path().join("cgroup.controllers"), controllers).unwrap();
            assert_eq!(container_files(root.path()).contains_key("memory.oom.group"), expected);
        }
    }
}
