//! A pod's `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`. They describe how the node resolves the pod's names;
//! the node does not read them. Blocking.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use sampan_cri::{DnsConfig, SandboxConfig, hosts_file};
use sampan_util::bounded;

use super::materialise::create_mount_point;
use super::plan::Entry;
use super::{MaterialisedFiles, OwnFiles, Plan, inside};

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
    /// and are left out if `/etc` is in a volume. A directory that may pass to another container gets only mount points.
    pub(crate) fn write(&self, plan: &Plan, files: &mut MaterialisedFiles, own: &OwnFiles) -> io::Result<()> {
        let (mount, rest) = inside::locate(files, Path::new("/etc"))?;
        let etc = mount.host.join(rest);
        let read_only = mount.read_only;
        let private = own.directory.canonicalize()?;
        if !etc.starts_with(&private) || !fs::symlink_metadata(&etc)?.is_dir() {
            return Ok(());
        }
        let small_files = if own.scratch.is_some() { own.small_files.as_ref() } else { None };
        for (name, text) in &self.0 {
            let guest = format!("/etc/{name}");
            let path = etc.join(name);
            let found = fs::symlink_metadata(&path);
            if plan.files.iter().any(|file| file.guest == guest)
                || found.as_ref().is_ok_and(fs::Metadata::is_dir)
            {
                continue;
            }
            let Some(small_files) = small_files else {
                // The image may have a link here, which must not be followed.
                if found.is_ok() {
                    fs::remove_file(&path)?;
                }
                fs::File::create_new(&path)?.write_all(text.as_bytes())?;
                continue;
            };
            let host = small_files.canonicalize()?.join(name);
            fs::write(&host, text.as_bytes())?;
            let point = create_mount_point(files, &Entry { guest, host, read_only }, &private)?;
            files.mount_points.push(point);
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
