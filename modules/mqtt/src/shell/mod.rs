//! Connects the broker to WASI: files, sockets, TLS and clocks.

mod container;
mod directory;
mod edits;
mod scrape;
mod server;
mod socket;

use std::time::Duration;

use sampan_guest::{readiness, shutdown};

use self::server::{Server, Stop};
use crate::settings::{Loader, Settings, Source};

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

/// In a rolling update, a displaced broker is stopped within this time. It must not take the log back before.
const DISPLACED_PAUSE: Duration = Duration::from_secs(60);

/// Serves until the container must stop. A changed configuration starts the broker again within the container.
pub fn run(arguments: Vec<String>) -> Result<(), String> {
    let source = Source::from_arguments(&arguments)?;
    let scratch = container::TEMPORARY_DIRECTORY.into();
    let loader = Loader::new(source, container::check, scratch, &container::data_directories());
    let mut edits = edits::Edits::new(loader);
    let mut settings = edits.loader.load()?;
    loop {
        let mut server = start(settings, &mut edits)?;
        readiness::set(true);
        let stop = server.serve(&mut edits);
        server.stop();
        match stop {
            Stop::Requested => return Ok(()),
            Stop::Displaced => {
                let why = "another broker has opened the log: run one replica, with the strategy Recreate";
                readiness::set(false);
                log::warn!("{why}");
                return if shutdown::within(DISPLACED_PAUSE) { Ok(()) } else { Err(why.to_owned()) };
            }
            Stop::Reconfigured(changed) => {
                log::info!("the configuration has changed, so the broker starts again");
                settings = *changed;
            }
        }
    }
}

/// A configuration that fails only when it is tried, for example at a port that is in use, is an invalid one too.
fn start(settings: Settings, edits: &mut edits::Edits) -> Result<Server, String> {
    Server::start(settings, edits).or_else(|error| {
        let former = edits.loader.load_last_valid(&error)?;
        Server::start(former, edits)
    })
}
