//! Finds the cgroups above this process, in version 1 and 2, and reads their limits of CPU time.

use std::path::{Path, PathBuf};

use sampan_util::bounded;

/// The directories of this process's cgroup and of all its ancestors, in the unified hierarchy and in that of
/// `controller`. In a container, the mount's root is the container's own cgroup and the deeper directories are missing.
pub(crate) fn directories(root: &Path, controller: &str) -> Vec<PathBuf> {
    let membership = bounded::read_small_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let mut directories = Vec::new();
    for (controllers, path) in membership.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"))
    {
        if controllers.is_empty() || controllers.split(',').any(|name| name == controller) {
            let mount = root.join("sys/fs/cgroup").join(controllers);
            directories.extend(Path::new(path).ancestors().map(|cgroup| mount.join(cgroup)));
        }
    }
    directories
}

/// The number that follows `label` at the beginning of a line.
pub(crate) fn field(text: &str, label: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

/// The number at the beginning of a file; `None` also for `max` and `-1`, which mean that there is no limit.
pub(crate) fn number(file: &Path) -> Option<u64> {
    field(&bounded::read_small_string(file).ok()?, "")
}

/// The CPUs that this process may use, in thousandths of a core: by its affinity and the quotas of its cgroups.
pub(crate) fn cpu_millis() -> u64 {
    let cores = rustix::thread::sched_getaffinity(None).map_or(1, |set| set.count().max(1));
    let millis = u64::from(cores) * 1000;
    quota_millis(Path::new("/")).map_or(millis, |quota| quota.clamp(1, millis))
}

fn quota_millis(root: &Path) -> Option<u64> {
    let quota = |cgroup: &PathBuf| {
        let (quota, period) = match bounded::read_small_string(cgroup.join("cpu.max")) {
            Ok(text) => (field(&text, "")?, field(text.split_once(' ')?.1, "")?),
            Err(_) => (number(&cgroup.join("cpu.cfs_quota_us"))?, number(&cgroup.join("cpu.cfs_period_us"))?),
        };
        quota.saturating_mul(1000).checked_div(period)
    };
    directories(root, "cpu").iter().filter_map(quota).min()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;

    use super::*;

    pub(crate) fn write(root: &Path, file: &str, text: &str) {
        let path = root.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn the_tightest_cpu_quota_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text, expected) in [
            ("proc/self/cgroup", "5:cpuset:/\n3:cpu,cpuacct:/x\n0::/a/b\n", None),
            ("sys/fs/cgroup/a/b/cpu.max", "max 100000\n", None),
            ("sys/fs/cgroup/a/cpu.max", "150000 100000\n", Some(1500)),
            ("sys/fs/cgroup/cpu,cpuacct/x/cpu.cfs_period_us", "100000\n", Some(1500)),
            ("sys/fs/cgroup/cpu,cpuacct/x/cpu.cfs_quota_us", "-1\n", Some(1500)),
            ("sys/fs/cgroup/cpu,cpuacct/x/cpu.cfs_quota_us", "50000\n", Some(500)),
        ] {
            write(root.path(), file, text);
            assert_eq!(quota_millis(root.path()), expected, "{file}");
        }
    }
}
