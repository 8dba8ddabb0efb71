//! The kernel's network settings that pods need. They are not reverted when the node stops.

use std::io;
use std::path::Path;

use crate::Family;

const IPV6: &str = "/proc/sys/net/ipv6/conf";

/// Lets sockets bind IPv6 addresses that are local by a route only, as they always may with IPv4.
pub(crate) fn allow_routed_ipv6() -> io::Result<()> {
    turn_on("/proc/sys/net/ipv6/ip_nonlocal_bind")
}

/// Lets the kernel forward the packets that arrive at an interface. For IPv6 before Linux 6.17 it does nothing, see
/// [`forward_ipv6_on_old_kernels`].
pub(crate) fn forward(interface: &str, family: Family) -> io::Result<()> {
    match family {
        Family::V4 => turn_on(format!("/proc/sys/net/ipv4/conf/{interface}/forwarding")),
        Family::V6 if forwards_by_interface() => turn_on(format!("{IPV6}/{interface}/force_forwarding")),
        Family::V6 => Ok(()),
    }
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
            std::fs::write(accepts, "2")?;
        }
    }
    turn_on(all)
}

/// Makes the machine ignore router advertisements on an interface: a pod must not become its router.
pub(crate) fn ignore_routers(interface: &str) -> io::Result<()> {
    std::fs::write(format!("{IPV6}/{interface}/accept_ra"), "0")
}

fn forwards_by_interface() -> bool {
    Path::new(IPV6).join("all/force_forwarding").exists()
}

fn is_on(setting: &Path) -> bool {
    std::fs::read_to_string(setting).is_ok_and(|value| value.trim() == "1")
}

/// A setting that is on is not written: in a container the file may be read-only.
fn turn_on(setting: impl AsRef<Path>) -> io::Result<()> {
    if is_on(setting.as_ref()) { Ok(()) } else { std::fs::write(setting, "1") }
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
