//! A container's CPU throttling and network traffic. The CRI does not report them for a container, so they are read
//! from the kernel's files of its first process.

use std::path::{Path, PathBuf};

use sampan_cri::{ContainerCounters, CpuThrottling, NetworkCounters, Traffic};
use sampan_util::bounded::read_small_string;
use serde_json::Value;

use crate::calls::{Inner, REQUEST_TIMEOUT};
use crate::cgroups::ROOT;
use crate::client::call_with_timeout;
use crate::proto::cri;

/// `None` if the container has ended, or this process does not see its processes.
pub(crate) async fn read(inner: &Inner, id: &str) -> Option<ContainerCounters> {
    let request = cri::ContainerStatusRequest { container_id: id.to_owned(), verbose: true };
    let mut client = inner.client.runtime();
    let status =
        call_with_timeout(REQUEST_TIMEOUT, "ContainerStatus", client.container_status(request)).await.ok()?;
    let info: Value = serde_json::from_str(status.info.get("info")?).ok()?;
    let pid = info.get("pid")?.as_u64()?;
    let group = cpu_group(&read_small_string(format!("/proc/{pid}/cgroup")).ok()?, id)?;
    Some(ContainerCounters {
        throttling: read_small_string(group.join("cpu.stat")).ok().and_then(|stat| throttling(&stat)),
        pod_network: interfaces(&read_small_string(format!("/proc/{pid}/net/dev")).unwrap_or_default()),
        own_network: None,
        slow_statements: None,
    })
}

/// The directory of a container's control group for CPU, from the groups of a process; `None` if the process is not
/// in the container. The process may be in a group below it.
fn cpu_group(groups: &str, id: &str) -> Option<PathBuf> {
    let all = || groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let version_1 = all().find(|(controllers, _)| controllers.split(',').any(|name| name == "cpu"));
    let (hierarchy, path) = match version_1 {
        Some((_, path)) => ("cpu", path),
        None => all().find(|(controllers, _)| controllers.is_empty())?,
    };
    let is_own = |group: &&Path| group.file_name().is_some_and(|name| name.to_string_lossy().contains(id));
    let group = Path::new(path.trim_start_matches('/')).ancestors().find(is_own)?;
    Some(Path::new(ROOT).join(hierarchy).join(group))
}

/// Parses `cpu.stat` of either version.
fn throttling(stat: &str) -> Option<CpuThrottling> {
    let number = |key: &str| {
        let (_, value) =
            stat.lines().filter_map(|line| line.split_once(' ')).find(|(name, _)| *name == key)?;
        value.parse::<u64>().ok()
    };
    let version_2 = number("throttled_usec").map(|micros| micros.saturating_mul(1000));
    Some(CpuThrottling {
        periods: number("nr_periods").filter(|periods| *periods > 0)?,
        throttled_periods: number("nr_throttled")?,
        throttled_nanos: version_2.or_else(|| number("throttled_time"))?,
    })
}

/// Parses `net/dev`: eight numbers for each direction.
fn interfaces(table: &str) -> Vec<NetworkCounters> {
    let interface = |line: &str| {
        let (name, numbers) = line.split_once(':')?;
        let numbers: Vec<u64> = numbers.split_whitespace().map_while(|number| number.parse().ok()).collect();
        let traffic = |first: usize| {
            let at = |column: usize| numbers.get(first + column).copied();
            Some(Traffic { bytes: at(0)?, packets: at(1), errors: at(2), dropped: at(3) })
        };
        Some(NetworkCounters { interface: name.trim().to_owned(), received: traffic(0)?, sent: traffic(8)? })
    };
    // Some kernels give every namespace tunnel devices, which are never used.
    let is_used = |counters: &NetworkCounters| counters.received.bytes > 0 || counters.sent.bytes > 0;
    let all = table.lines().filter_map(interface);
    all.filter(|one| one.interface == "eth0" || one.interface != "lo" && is_used(one)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_containers_group_is_found_in_both_versions() {
        for (groups, expected) in [
            ("5:cpuset:/x\n4:cpu,cpuacct:/kubepods/pod1/abc\n0::/\n", Some("cpu/kubepods/pod1/abc")),
            ("0::/kubepods.slice/crio-abc.scope/init.scope\n", Some("kubepods.slice/crio-abc.scope")),
            ("0::/system.slice/other.service\n", None),
        ] {
            assert_eq!(cpu_group(groups, "abc"), expected.map(|path| Path::new(ROOT).join(path)), "{groups}");
        }
    }

    #[test]
    fn throttling_is_read_in_both_versions_and_only_under_a_limit() {
        let expected = Some(CpuThrottling { periods: 9, throttled_periods: 2, throttled_nanos: 5000 });
        assert_eq!(throttling("nr_periods 9\nnr_throttled 2\nthrottled_time 5000\n"), expected);
        assert_eq!(throttling("usage_usec 1\nnr_periods 9\nnr_throttled 2\nthrottled_usec 5\n"), expected);
        assert_eq!(throttling("nr_periods 0\nnr_throttled 0\nthrottled_usec 0\n"), None);
    }

    #[test]
    fn interfaces_are_read_without_loopback_and_unused_tunnels() {
        let table = "Inter-| Receive | Transmit\n    lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n  sit0: 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0\n\
                     eth0: 1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\n";
        let traffic =
            |n| Traffic { bytes: n, packets: Some(n + 1), errors: Some(n + 2), dropped: Some(n + 3) };
        let expected = NetworkCounters { interface: "eth0".into(), received: traffic(1), sent: traffic(5) };
        assert_eq!(interfaces(table), [expected]);
    }
}
