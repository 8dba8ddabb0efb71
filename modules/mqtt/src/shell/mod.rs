//! Connects the broker to WASI: files, sockets, TLS and clocks.

mod directory;
mod scrape;
mod server;
mod settings;
mod socket;

use std::path::Path;
use std::time::Duration;

use sampan_guest::{readiness, shutdown};

use self::directory::Directory;
use self::node::sampan::toolbox::container;
use self::server::{Server, Stop};
use self::settings::{Settings, Source};
use crate::broker::Resources;
use crate::config::Config;
use crate::store::Lifetime;

// The node contains this module as it does the toolbox, so the interface without versions suits both.
#[allow(unsafe_code, clippy::all, clippy::restriction, reason = "generated")]
mod node {
    wit_bindgen::generate!({
        path: "../toolbox/wit",
        inline: "package sampan:mqtt; world mqtt { import sampan:toolbox/container; }",
        world: "sampan:mqtt/mqtt",
        generate_all,
    });
}

/// Where the queues are kept without persistence.
const TEMPORARY_DIRECTORY: &str = "/tmp/mqtt";
const TEMPORARY_LOG_BYTES: u64 = 64 << 20;
/// In a rolling update, a displaced broker is stopped within this time. It must not take the log back before.
const DISPLACED_PAUSE: Duration = Duration::from_secs(60);

/// Serves until the container must stop. A changed configuration starts the broker again within the container.
pub fn run(arguments: Vec<String>) -> Result<(), String> {
    let source = Source::from_arguments(&arguments)?;
    let mut server = Server::start(Settings::load(&source)?, &source)?;
    loop {
        readiness::set(true);
        let stop = server.serve();
        let former = server.stop();
        match stop {
            Stop::Requested => return Ok(()),
            Stop::Displaced => {
                let why = "another broker has opened the log: run one replica, with the strategy Recreate";
                readiness::set(false);
                log::warn!("{why}");
                return if shutdown::within(DISPLACED_PAUSE) { Ok(()) } else { Err(why.to_owned()) };
            }
            Stop::Reconfigured(settings) => {
                log::info!("the configuration has changed, so the broker starts again");
                server = Server::start(*settings, &source).or_else(|error| {
                    log::error!("the new configuration fails, so the former one stays in use: {error}");
                    Server::start(Settings::of(former, Vec::new())?, &source)
                })?;
            }
        }
    }
}

/// Finds the log's directory, and the limits of the volume and the container.
fn resources(config: &Config) -> Result<Resources, String> {
    let (location, mounts) = (&config.persistence_location, container::mounts());
    let mount_of = |path: &Path| {
        mounts.iter().filter(|mount| path.starts_with(&mount.path)).max_by_key(|mount| mount.path.len())
    };
    let is_volume =
        mount_of(location).is_some_and(|mount| !mount.read_only && !matches!(&*mount.path, "/" | "/tmp"));
    let (lifetime, path, wanted) = if config.persistence.unwrap_or(is_volume) {
        (Lifetime::Persistent, location.as_path(), config.log_bytes)
    } else {
        (Lifetime::Temporary, Path::new(TEMPORARY_DIRECTORY), config.log_bytes.min(TEMPORARY_LOG_BYTES))
    };
    match (config.persistence, is_volume) {
        (Some(true), false) => {
            return Err(format!("persistence is true, but {} is in no writable volume", location.display()));
        }
        (None, false) => log::warn!(
            "sessions and messages end with the container: mount a volume at {}",
            location.display()
        ),
        // The node tells no other emptyDir from a claim.
        (None | Some(true), true) if mount_of(location).is_some_and(|mount| mount.in_memory) => log::warn!(
            "{} is an emptyDir in memory, so acknowledged messages end with the pod: use a PersistentVolumeClaim",
            location.display()
        ),
        _ => {}
    }
    // The rest of a volume is for the snapshot, the reserve and compaction.
    let possible = mount_of(path)
        .map_or(u64::MAX, |mount| (mount.size - mount.size / 8).saturating_sub(1 << 20).max(256 << 10));
    let disk =
        Directory::open(path).map_err(|error| format!("failed to open {}: {error}", path.display()))?;
    let memory_bytes = container::describe().memory_limit.min(config.memory_limit.unwrap_or(u64::MAX));
    // Files in memory count against the pod's limit.
    let in_memory = mount_of(path).filter(|mount| mount.in_memory).map_or(u64::MAX, |_| memory_bytes / 4);
    let log_bytes = wanted.min(possible).min(in_memory);
    log::info!(
        "the log in {} may have {} KiB; the memory limit is {} MiB",
        path.display(),
        log_bytes >> 10,
        memory_bytes >> 20
    );
    let random = [(); 3].map(|()| wasip2::random::random::get_random_u64());
    Ok(Resources { disk: Box::new(disk), lifetime, log_bytes, memory_bytes, random })
}
