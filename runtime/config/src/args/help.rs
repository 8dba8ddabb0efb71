//! The help of `sampan dev`: `-h` has the options of every day, and `--help` has all of them in groups.

use clap::{Arg, Command};

/// The options in the short help.
const COMMON: [&str; 11] = [
    "watch",
    "linux",
    "name",
    "detach",
    "wait",
    "merge-kubeconfig",
    "no-logs",
    "loopback-only",
    "ingress-http-port",
    "data-dir",
    "log-level",
];

/// The headings of the other options, each with parts of their names. The first match counts.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Snapshots", &["snapshot"]),
    ("Telemetry and logs", &["otlp", "log", "data-cap"]),
    ("Authentication and encryption", &["oidc", "kubeconfig", "encryption", "tls", "token"]),
    ("Images", &["registry", "stand-ins", "container-runtime"]),
    (
        "Network",
        &[
            "cidr",
            "ingress",
            "address",
            "port",
            "node-ip",
            "resolv",
            "proxy",
            "load-balancer",
            "mdns",
            "socket",
        ],
    ),
    (
        "Control plane",
        &["etcd", "ui", "audit", "quota", "scheduler", "agent", "version", "upgrade", "config"],
    ),
    ("Node and pods", &[""]),
];

/// Puts the options of a command under their headings.
pub(super) fn arrange(command: Command) -> Command {
    command.mut_args(place)
}

fn place(arg: Arg) -> Arg {
    let Some(name) = arg.get_long().filter(|name| !COMMON.contains(name)) else { return arg };
    let group = GROUPS.iter().find(|(_, parts)| parts.iter().any(|part| name.contains(part)));
    let heading = group.map(|(heading, _)| *heading);
    arg.hide_short_help(true).help_heading(heading)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_help_fits_two_screens_and_the_long_one_has_groups() {
        let mut sampan = crate::args::command();
        let dev = sampan.find_subcommand_mut("dev").unwrap();
        let short = dev.render_help().to_string();
        assert!(short.lines().count() <= 60, "{short}");
        assert!(COMMON.iter().all(|name| short.contains(&format!("--{name}"))), "{short}");
        let long = dev.render_long_help().to_string();
        assert!(GROUPS.iter().all(|(heading, _)| long.contains(&format!("\n{heading}:\n"))), "{long}");
    }
}
