//! `sampan:toolbox/container` (`modules/toolbox/wit`): what the toolbox's programs would ask a kernel. It shows and
//! affects only the guest's own container.

use std::io;

use wasmtime::component::{ComponentType, Lower};

use super::{Instance, blocking, function};
use crate::container::Container;
use crate::exec::commands::MAIN;
use crate::fs::Preopen;
use crate::outgoing::NextRequest;
use crate::tls::Settings;

/// The user of a container with `runAsNonRoot` and without `runAsUser`.
const NOBODY: i64 = 65_534;

#[derive(ComponentType, Lower)]
#[component(record)]
struct Facts {
    user: i64,
    group: i64,
    groups: Vec<i64>,
    addresses: Vec<String>,
    uptime: u64,
    #[component(name = "memory-limit")]
    memory_limit: u64,
    #[component(name = "memory-used")]
    memory_used: u64,
    programs: Vec<(u32, String)>,
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct Mount {
    path: String,
    #[component(name = "read-only")]
    read_only: bool,
    #[component(name = "in-memory")]
    in_memory: bool,
    size: u64,
    used: u64,
    available: u64,
}

fn facts(container: &Container) -> io::Result<Facts> {
    let identity = &container.config.linux;
    let uptime = container.started_at().and_then(|start| start.elapsed().ok());
    let main = (MAIN, container.launched()?.command_line());
    Ok(Facts {
        user: identity.user.unwrap_or(if identity.not_as_root { NOBODY } else { 0 }),
        group: identity.group.unwrap_or(0),
        groups: identity.groups.clone(),
        addresses: container.net.addresses().iter().map(ToString::to_string).collect(),
        uptime: uptime.unwrap_or_default().as_secs(),
        memory_limit: container.account.limit(),
        memory_used: container.account.used(),
        programs: [main].into_iter().chain(container.commands.list()).collect(),
    })
}

/// `None` if the directory has been removed. Blocking.
fn mount(directory: &Preopen) -> Option<Mount> {
    let disk = rustix::fs::statfs(&directory.host).ok()?;
    let block = u64::try_from(disk.f_frsize).ok()?;
    Some(Mount {
        path: directory.guest.clone(),
        read_only: directory.read_only,
        in_memory: i128::from(disk.f_type) == i128::from(libc::TMPFS_MAGIC),
        size: disk.f_blocks * block,
        used: disk.f_blocks.saturating_sub(disk.f_bfree) * block,
        available: disk.f_bavail * block,
    })
}

fn end(container: &Container, number: u32, signal: u8) -> bool {
    match (number, i32::from(signal)) {
        (MAIN, libc::SIGKILL) => container.kill.cancel(),
        (MAIN, libc::SIGTERM) => container.stop.cancel(),
        // As in Linux, the first process ignores signals that it does not handle.
        (MAIN, _) => {}
        _ => return container.commands.end(number, signal),
    }
    true
}

pub(super) fn define(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    instance.func_wrap("own-number", |store, (): ()| Ok((store.data().number,)))?;
    instance.func_wrap("describe", |store, (): ()| Ok((facts(store.data().container())?,)))?;
    instance.func_wrap("end", |store, (number, signal): (u32, u8)| {
        Ok((end(store.data().container(), number, signal),))
    })?;
    instance.func_wrap("prepare-request", |mut store, (host, tls): (Option<String>, Option<Settings>)| {
        let prepared = NextRequest::new(host, tls.as_ref());
        Ok((prepared.map(|next| store.data_mut().outgoing.next = Some(next)),))
    })?;
    function!(instance, "mounts", |guest| {
        let launch = guest.container().launched()?.clone();
        blocking(move || Ok(launch.files.preopens.iter().filter_map(mount).collect::<Vec<_>>())).await?
    })
}
