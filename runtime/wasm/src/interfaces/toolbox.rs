//! `sampan:toolbox/container` (`modules/toolbox/wit`): what the toolbox's programs would ask a kernel. It shows and
//! affects only the guest's own container. `sampan:toolbox-terminal/interrupts` gives the toolbox's shell Ctrl-C.

use std::io;
use std::path::Path;
use std::sync::Arc;

use wasmtime::Result;
use wasmtime::component::Resource;
use wasmtime_wasi::p2::DynPollable;

use self::bindings::sampan::toolbox::container::{self, Facts, Mount, Tls};
use self::bindings::sampan::toolbox_terminal::interrupts;
use super::wit_error;
use crate::container::Container;
use crate::container::commands::MAIN;
use crate::fs::{User, Volume};
use crate::guest::Guest;
use crate::outgoing::NextRequest;
use crate::outgoing::tls::Settings;

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: ["../../modules/toolbox/wit", "../../modules/toolbox/terminal.wit"],
        interfaces: "
            import sampan:toolbox/container;
            import sampan:toolbox-terminal/interrupts;
        ",
        imports: { default: async | trappable },
        with: {
            "wasi:io": wasmtime_wasi::p2::bindings::io,
        },
    });
}

fn facts(container: &Container) -> io::Result<Facts> {
    let user = User::of(&container.config.linux);
    let uptime = container.started_at().and_then(|start| start.elapsed().ok());
    let main = (MAIN, container.launched()?.command_line());
    Ok(Facts {
        user: user.id.into(),
        group: user.group.into(),
        groups: user.groups.into_iter().map(i64::from).collect(),
        addresses: container.net.addresses().iter().map(ToString::to_string).collect(),
        uptime: uptime.unwrap_or_default().as_secs(),
        memory_limit: container.account.limit(),
        memory_used: container.account.used(),
        programs: [main].into_iter().chain(container.commands.list()).collect(),
    })
}

/// `None` if the directory has been removed. Blocking.
fn mount((path, volume): (&Path, &Arc<Volume>)) -> Option<Mount> {
    let disk = sampan_util::disk::DiskUsage::of(&volume.path).ok()?;
    let (size, used) = volume.usage().unwrap_or((disk.capacity, disk.used));
    Some(Mount {
        path: path.to_str()?.to_owned(),
        read_only: volume.read_only,
        in_memory: volume.is_in_memory,
        size,
        used,
        available: disk.available.min(size.saturating_sub(used)),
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

impl interrupts::Host for Guest {
    async fn next(&mut self) -> Result<Resource<DynPollable>> {
        let token = self.launch.interrupts.next();
        super::lifecycle::pollable(self, token)
    }

    async fn pending(&mut self) -> Result<bool> {
        Ok(self.launch.interrupts.is_pending())
    }
}

impl container::Host for Guest {
    async fn own_number(&mut self) -> Result<u32> {
        Ok(self.launch.number)
    }

    async fn describe(&mut self) -> Result<Facts> {
        Ok(facts(self.container())?)
    }

    async fn mounts(&mut self) -> Result<Vec<Mount>> {
        let launch = self.container().launched()?.clone();
        Ok(launch.blocking(|launch| Ok(launch.tree.volumes().filter_map(mount).collect())).await?)
    }

    async fn end(&mut self, number: u32, signal: u8) -> Result<bool> {
        Ok(end(self.container(), number, signal))
    }

    async fn prepare_request(
        &mut self,
        host: Option<String>,
        tls: Option<Tls>,
    ) -> Result<Result<(), String>> {
        let tls = tls.map(|Tls { authorities, identity, alpn, insecure }| Settings {
            authorities,
            identity,
            alpn,
            insecure,
        });
        match NextRequest::new(host, tls.as_ref()) {
            Ok(next) => self.outgoing.next = Some(next),
            Err(error) => return Ok(Err(wit_error(error))),
        }
        Ok(Ok(()))
    }
}
