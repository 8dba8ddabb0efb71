//! The content of a pod's `/etc/hosts`, for every runtime.

use crate::types::SandboxConfig;

const LOCAL: &str = "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
    fe00::0\tip6-localnet\nff00::0\tip6-mcastprefix\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n";

/// The file's text. `machine` is the machine's own file, for a pod in the host's network.
#[must_use]
pub fn hosts_file(config: &SandboxConfig, machine: Option<&str>) -> String {
    let mut text = match machine {
        Some(machine) => format!("{}\n", machine.trim_end()),
        None => {
            let short = config.hostname.split('.').next().unwrap_or_default();
            let names = config
                .linux
                .full_name
                .as_ref()
                .map_or_else(|| config.hostname.clone(), |full| format!("{full}\t{short}"));
            let own: String =
                config.addresses.iter().map(|address| format!("{address}\t{names}\n")).collect();
            format!("{LOCAL}{own}")
        }
    };
    for (address, names) in &config.host_aliases {
        text.push_str(&format!("{address}\t{}\n", names.join("\t")));
    }
    text
}
