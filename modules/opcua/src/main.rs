//! `sampan/opcua`: polls OPC UA servers and subscribes to them by a map in Telegraf's format, and publishes their values
//! over MQTT.

mod browse;
mod command;
mod gateway;
mod input;
mod map;
mod pki;
mod reading;
mod time;
mod ua;

use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;

use sampan_telegraf::{Image, Source, settings};

use crate::map::{Acquisition, Map, NamedFiles, Purpose};
use crate::pki::Store;

const IMAGE: Image = Image { name: "opcua", document: "map" };

fn main() -> ExitCode {
    sampan_guest::logging::init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let ended = match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        [] => gateway::run(),
        ["check"] => check(),
        ["certificate"] => certificate(),
        ["browse", arguments @ ..] => browse::run(arguments),
        _ => Err(format!("usage: opcua [check | certificate | {}]", browse::USAGE)),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("opcua: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The mounted map. With a directory `data`, the last valid one is kept there.
fn source(data: Option<&Path>, named: &Rc<NamedFiles>, purpose: Purpose) -> Result<Source<Map>, String> {
    let named = named.clone();
    Source::from_environment(IMAGE, data, move |files, variables, budget| {
        map::parse(files, variables, budget, &named, purpose)
    })
    .map(|source| source.tolerating(|map| map.misplaced.clone()))
}

/// The certificates of a command, which shares them with the container's program.
fn store() -> Result<Store, String> {
    Ok(Store::new(&settings::data_directory(IMAGE, "the certificates")?))
}

/// Prints the map's warnings and nodes.
fn check() -> Result<(), String> {
    let map = source(None, &Rc::default(), Purpose::Run)?.first()?;
    map.warnings.iter().for_each(|warning| println!("warning: {warning}"));
    for input in &map.inputs {
        let (verb, interval) = match &input.acquisition {
            Acquisition::Poll(polling) => ("polls", polling.interval),
            Acquisition::Listen(listening) => ("subscribes to", listening.interval),
        };
        println!(
            "{} {verb} {}, every {}",
            input.topic,
            input.server.endpoint.url,
            humantime::format_duration(interval)
        );
        for node in &input.nodes {
            println!(
                "  {} {}{}",
                node.name,
                node.address.text,
                if node.range.is_some() { ", writable" } else { "" }
            );
        }
        for events in input.events() {
            println!("  the events of {}", events.notifier.text);
        }
        for (pattern, _) in input.discovery.iter().flat_map(|discovery| &discovery.patterns) {
            println!("  the variables that match {pattern}");
        }
    }
    Ok(())
}

/// Prints the generated certificate, for a server's list of trusted ones.
fn certificate() -> Result<(), String> {
    let store = store()?;
    let identity = store.identity()?;
    if let Some(problem) = store.retry() {
        return Err(problem.message);
    }
    print!("{}", identity.certificate.to_pem());
    Ok(())
}
