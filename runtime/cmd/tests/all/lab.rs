//! Machines made of network namespaces on one bridge; the test itself is a client on the bridge. Needs root.

use std::process::{Command, Output};

/// The bridge and the machines; everything is removed when dropped.
pub(crate) struct Lab {
    tag: String,
    net: String,
    machines: Vec<String>,
}

impl Lab {
    /// Creates a number of machines. Names and addresses contain this process's id, so that several labs can run at the
    /// same time.
    pub(crate) fn new(machines: usize) -> Self {
        let id = std::process::id();
        let tag = format!("sa{:x}", id & 0xf_ffff);
        let mut lab = Self { net: format!("10.79.{}", id % 250), machines: Vec::new(), tag };
        let bridge = format!("{}b", lab.tag);
        ip(&format!("link add {bridge} type bridge"));
        ip(&format!("addr add {}.254/24 dev {bridge}", lab.net));
        ip(&format!("link set {bridge} up"));
        for number in 0..machines {
            let (name, cable) = (format!("{}-{number}", lab.tag), format!("{}c{number}", lab.tag));
            ip(&format!("netns add {name}"));
            lab.machines.push(name.clone());
            ip(&format!("link add {cable} type veth peer name eth0 netns {name}"));
            ip(&format!("link set {cable} master {bridge} up"));
            ip(&format!("-n {name} link set lo up"));
            ip(&format!("-n {name} link set eth0 up"));
            ip(&format!("-n {name} addr add {}/24 dev eth0", lab.address(number)));
            ip(&format!("-n {name} route add default via {}.254", lab.net));
        }
        lab
    }

    pub(crate) fn address(&self, machine: usize) -> String {
        format!("{}.{}", self.net, machine + 1)
    }

    /// The test's own address on the bridge.
    pub(crate) fn outside(&self) -> String {
        format!("{}.254", self.net)
    }

    pub(crate) fn namespace(&self, machine: usize) -> &str {
        &self.machines[machine]
    }

    /// Disconnects a machine from the others, or connects it again.
    pub(crate) fn plug(&self, machine: usize, plugged: bool) {
        ip(&format!("link set {}c{machine} {}", self.tag, if plugged { "up" } else { "down" }));
    }

    /// Blocks the network between these machines, but not their connections to other machines.
    pub(crate) fn part(&self, machines: &[usize], parted: bool) {
        let state = if parted { "on" } else { "off" };
        for machine in machines {
            ip(&format!("link set {}c{machine} type bridge_slave isolated {state}", self.tag));
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for name in &self.machines {
            drop(run(&format!("netns del {name}")));
        }
        drop(run(&format!("link del {}b", self.tag)));
    }
}

fn run(arguments: &str) -> Output {
    Command::new("ip").args(arguments.split(' ')).output().unwrap()
}

fn ip(arguments: &str) {
    let output = run(arguments);
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
}
