//! The kernel's network settings that pods need.
//!
//! Most are not reverted when the node stops, because Linux pods may go on running. The former value of each setting that
//! is not of this program's own interfaces is recorded in `/run`, which a reboot empties as it resets the settings.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Once;

use sampan_resources::Budget;
use sampan_util::bounded;

use crate::Family;

const SETTINGS: &str = "/proc/sys/net";
const IPV4: &str = "/proc/sys/net/ipv4/conf";
const IPV6: &str = "/proc/sys/net/ipv6/conf";
/// Has a directory for each network namespace, with a file for each changed setting.
const RECORDS: &str = "/run/sampan-sysctl";

/// Lets sockets bind IPv6 addresses that are local by a route only, as they always may with IPv4.
pub(crate) fn allow_routed_ipv6() -> io::Result<()> {
    turn_on(Path::new("/proc/sys/net/ipv6/ip_nonlocal_bind"))
}

/// Lets packets from loopback addresses leave by an interface.
pub(crate) fn route_loopback(interface: &str) -> io::Result<()> {
    std::fs::write(format!("{IPV4}/{interface}/route_localnet"), "1")
}

/// The setting by which the kernel forwards the packets that arrive at an interface. IPv6 has none before Linux 6.17, see
/// [`forward_ipv6_on_old_kernels`].
fn forwarding(interface: &str, family: Family) -> Option<PathBuf> {
    match family {
        Family::V4 => Some(format!("{IPV4}/{interface}/forwarding").into()),
        Family::V6 => forwards_by_interface().then(|| format!("{IPV6}/{interface}/force_forwarding").into()),
    }
}

/// Turns forwarding on for an interface that this program has created.
pub(crate) fn forward(interface: &str, family: Family) -> io::Result<()> {
    let off = forwarding(interface, family).filter(|setting| !is_on(setting));
    off.map_or(Ok(()), |setting| std::fs::write(setting, "1"))
}

/// Turns forwarding on for one of the machine's interfaces.
pub(crate) fn forward_for_pods(interface: &str, family: Family) -> io::Result<()> {
    forwarding(interface, family).map_or(Ok(()), |setting| turn_on(&setting))
}

/// Undoes [`forward_for_pods`]. The record stays, and has the same value.
pub(crate) fn stop_forwarding(interface: &str, family: Family) -> io::Result<()> {
    forwarding(interface, family).map_or(Ok(()), |setting| std::fs::write(setting, "0"))
}

/// Whether [`forward_for_pods`] would change something.
pub(crate) fn lacks_forwarding(interface: &str, family: Family) -> bool {
    let is_off = forwarding(interface, family).is_some_and(|setting| !is_on(&setting));
    is_off && (family == Family::V4 || !is_router(family))
}

/// The interfaces that forward only because of [`forward_for_pods`].
pub(crate) fn forwarding_for_pods(family: Family) -> BTreeSet<String> {
    let interface = |setting: &Path| {
        let name = setting.parent()?.file_name()?.to_str()?;
        (forwarding(name, family)? == setting && is_on(setting)).then(|| name.to_owned())
    };
    if is_router(family) {
        return BTreeSet::new();
    }
    recorded().iter().filter_map(|(setting, _)| interface(setting)).collect()
}

/// Whether [`forward_for_pods`] is enough to make the machine forward a family.
pub(crate) fn can_forward(family: Family) -> bool {
    family == Family::V4 || forwards_by_interface() || is_router(family)
}

/// Adapts connection tracking to a node whose services depend on it. Only the first call has an effect. In a network namespace
/// or a container, some settings are read-only and stay as they are.
pub(crate) fn prepare_connection_tracking() {
    /// As many connections as kube-proxy allows at least.
    const MAX_CONNECTIONS: u64 = 128 << 10;
    /// The bytes of the memory budget for each connection, of which the kernel needs a third.
    const BUDGET_PER_CONNECTION: u64 = 1 << 10;
    static PREPARED: Once = Once::new();

    PREPARED.call_once(|| {
        // Otherwise a late segment would not be translated, and the reset for it would end its connection.
        let mut outcome = turn_on(Path::new("/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal"));
        // By default a machine of 256 MiB tracks about 2,000 connections, closed ones included, and then drops new ones.
        let setting = Path::new("/proc/sys/net/netfilter/nf_conntrack_max");
        let wanted = (Budget::default().capacity() / BUDGET_PER_CONNECTION).min(MAX_CONNECTIONS);
        let present =
            bounded::read_small_string(setting).ok().and_then(|text| text.trim().parse::<u64>().ok());
        // Zero means that there is no limit.
        if present.is_some_and(|present| (1..wanted).contains(&present)) {
            outcome = outcome.and(change(setting, &wanted.to_string()));
        }
        if let Err(error) = outcome {
            tracing::debug!(%error, "failed to change a setting of connection tracking");
        }
    });
}

/// Whether forwarding is on for the whole machine.
fn is_router(family: Family) -> bool {
    is_on(&Path::new(if family == Family::V4 { IPV4 } else { IPV6 }).join("all/forwarding"))
}

/// Before Linux 6.17, IPv6 is forwarded on all interfaces or on none: turns it on there.
pub(crate) fn forward_ipv6_on_old_kernels() -> io::Result<()> {
    if forwards_by_interface() { Ok(()) } else { forward_everywhere(Path::new(IPV6)) }
}

fn forward_everywhere(settings: &Path) -> io::Result<()> {
    let all = settings.join("all/forwarding");
    if is_on(&all) {
        return Ok(());
    }
    // A machine that forwards ignores router advertisements unless this is 2, and would lose its default route.
    for interface in std::fs::read_dir(settings)? {
        let interface = interface?;
        let accepts = interface.path().join("accept_ra");
        if interface.file_name() != "default" && is_on(&accepts) {
            change(&accepts, "2")?;
        }
    }
    turn_on(&all)
}

/// Makes the machine ignore router advertisements on an interface: a pod must not become its router.
pub(crate) fn ignore_routers(interface: &str) -> io::Result<()> {
    std::fs::write(format!("{IPV6}/{interface}/accept_ra"), "0")
}

fn forwards_by_interface() -> bool {
    Path::new(IPV6).join("all/force_forwarding").exists()
}

fn is_on(setting: &Path) -> bool {
    bounded::read_small_string(setting).is_ok_and(|value| value.trim() == "1")
}

/// A setting that is on is not written: in a container the file may be read-only.
fn turn_on(setting: &Path) -> io::Result<()> {
    if is_on(setting) { Ok(()) } else { change(setting, "1") }
}

/// Records a setting's value, and replaces it.
fn change(setting: &Path, value: &str) -> io::Result<()> {
    let former = bounded::read_small(setting)?;
    std::fs::write(setting, value)?;
    // An interface's name contains no colon.
    let Ok(name) = setting.strip_prefix(SETTINGS).map(|name| name.to_string_lossy().replace('/', ":")) else {
        return Ok(());
    };
    let written = records().and_then(|records| {
        std::fs::create_dir_all(&records)?;
        std::fs::write(records.join(name), former)
    });
    if let Err(error) = written {
        tracing::warn!(setting = %setting.display(), %error, "failed to record a sysctl's former value: uninstalling will not restore it");
    }
    Ok(())
}

/// The directory with the records of this network namespace.
fn records() -> io::Result<PathBuf> {
    Ok(Path::new(RECORDS).join(std::fs::metadata("/proc/thread-self/ns/net")?.ino().to_string()))
}

/// Each changed setting, with the file that has its former value.
fn recorded() -> Vec<(PathBuf, PathBuf)> {
    let files = records().and_then(std::fs::read_dir).into_iter().flatten().flatten();
    let setting = |name: &std::ffi::OsStr| Path::new(SETTINGS).join(name.to_string_lossy().replace(':', "/"));
    files.map(|file| (setting(&file.file_name()), file.path())).collect()
}

/// Gives all changed settings their former values, and deletes the records.
pub(crate) fn restore() -> io::Result<()> {
    for (setting, record) in recorded() {
        // If another program has made the machine a router since, it needs every interface to forward.
        let is_needed = setting.starts_with(IPV4) && is_router(Family::V4);
        if setting.exists() && !is_needed {
            std::fs::write(&setting, bounded::read_small(&record)?)?;
        }
        std::fs::remove_file(record)?;
    }
    // They may be missing, and the second may have the records of other network namespaces.
    drop(records().and_then(std::fs::remove_dir));
    drop(std::fs::remove_dir(RECORDS));
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_machine_that_begins_to_forward_keeps_its_routers() {
        let folder = tempfile::tempdir().unwrap();
        let cases =
            [("all/forwarding", "0", "1"), ("eth0/accept_ra", "1", "2"), ("eth1/accept_ra", "0", "0")];
        for (name, before, _) in cases {
            std::fs::create_dir(folder.path().join(name).parent().unwrap()).unwrap();
            std::fs::write(folder.path().join(name), before).unwrap();
        }
        super::forward_everywhere(folder.path()).unwrap();
        for (name, _, after) in cases {
            assert_eq!(std::fs::read_to_string(folder.path().join(name)).unwrap(), after, "{name}");
        }
    }
}
