//! A pod's `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`. They describe how the node resolves the pod's names;
//! the node does not read them. Blocking.

use std::fs;
use std::io;
use std::path::Path;

use rustix::fs::AtFlags;
use rustix::io::Errno;
use sampan_cri::{DnsConfig, SandboxConfig, hosts_file};
use sampan_util::bounded;

use super::builder::{Builder, own_directory, write_new_file};
use super::plan::Entry;

/// The names and contents of the files.
#[derive(Clone, Debug)]
pub(crate) struct NameFiles([(&'static str, Box<str>); 3]);

impl NameFiles {
    /// The files of a pod.
    pub(crate) fn of(pod: &SandboxConfig) -> Self {
        let machine = if pod.host_network { bounded::read_small_string("/etc/hosts").ok() } else { None };
        Self([
            ("hostname", format!("{}\n", pod.hostname).into()),
            ("hosts", hosts_file(pod, machine.as_deref()).into()),
            ("resolv.conf", resolv_conf(&pod.dns).into()),
        ])
    }

    #[cfg(test)]
    pub(super) fn for_test() -> Self {
        Self(["hostname", "hosts", "resolv.conf"].map(|name| (name, name.into())))
    }

    /// Writes them before the container's first instance starts. They replace the image's files, but no mounted ones,
    /// and are left out if `/etc` is in a volume. In a directory that may pass to another container, they are mounted.
    pub(super) fn write(&self, builder: &mut Builder<'_>) -> io::Result<()> {
        let Some(etc) = own_directory(&builder.tree, Path::new("/etc")) else { return Ok(()) };
        let own = &builder.mounter.own;
        let small_files = if own.scratch.is_some() { own.small_files.as_ref() } else { None };
        for (name, text) in &self.0 {
            if builder.tree.mount_at(&etc.path.join(name)).is_some() {
                continue;
            }
            let Some(small_files) = small_files else {
                // The image may have a link here, which must not be followed.
                if matches!(
                    rustix::fs::unlinkat(&etc.file, *name, AtFlags::empty()),
                    Ok(()) | Err(Errno::NOENT)
                ) {
                    write_new_file(&etc, name, text)?;
                }
                continue;
            };
            let host = small_files.join(name);
            fs::write(&host, text.as_bytes())?;
            let guest = format!("/etc/{name}");
            builder.mount_file(&Entry {
                guest,
                host,
                read_only: etc.volume.read_only,
                is_of_machine: false,
            })?;
        }
        Ok(())
    }
}

fn resolv_conf(dns: &DnsConfig) -> String {
    let mut lines = Vec::new();
    if !dns.searches.is_empty() {
        lines.push(format!("search {}\n", dns.searches.join(" ")));
    }
    for server in &dns.servers {
        lines.push(format!("nameserver {server}\n"));
    }
    if dns.servers.is_empty() {
        lines.push("# The name servers are the node's.\n".to_owned());
    }
    if !dns.options.is_empty() {
        lines.push(format!("options {}\n", dns.options.join(" ")));
    }
    lines.concat()
}
