//! A pod's `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`. They describe how the node resolves the pod's names;
//! the node does not read them. Blocking.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use sampan_cri::{DnsConfig, SandboxConfig, hosts_file};
use sampan_util::bounded;

use super::{MaterialisedFiles, Plan, inside};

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

    /// Writes them before the container's first instance starts. They replace the image's files, but no mounted ones,
    /// and are left out if `/etc` is in a volume; `own` is the container's private directory.
    pub(crate) fn write(&self, plan: &Plan, files: &MaterialisedFiles, own: &Path) -> io::Result<()> {
        let (mount, rest) = inside::locate(files, Path::new("/etc"))?;
        let etc = mount.host.join(rest);
        if !etc.starts_with(own.canonicalize()?) || !fs::symlink_metadata(&etc)?.is_dir() {
            return Ok(());
        }
        for (name, text) in &self.0 {
            if plan.files.iter().any(|file| file.guest.strip_prefix("/etc/") == Some(name)) {
                continue;
            }
            // The image may have a link here, which must not be followed.
            match fs::remove_file(etc.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {}
                _ => fs::File::create_new(etc.join(name))?.write_all(text.as_bytes())?,
            }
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
