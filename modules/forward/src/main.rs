//! `sampan/forward`: takes readings from MQTT and writes them to databases, by a configuration in Telegraf's format.

mod binary;
mod broker;
mod config;
mod convert;
mod exporter;
mod format;
mod forwarder;
mod http;
mod lag;
mod output;
mod pace;
mod pipeline;
mod processors;
mod reading;
mod recovery;
mod rejected;
mod steady;
mod timestamp;
mod windows;

use std::process::ExitCode;

use humantime::format_duration;
use sampan_telegraf::{Image, Source};

const IMAGE: Image = Image { name: "forward", document: "config" };

fn main() -> ExitCode {
    sampan_guest::logging::init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let ended = match arguments.as_slice() {
        [] => forwarder::run(),
        [command] if command == "check" => check(),
        _ => Err("usage: forward [check]".into()),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("forward: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Prints the configuration's warnings, topics, processors, aggregators and outputs.
fn check() -> Result<(), String> {
    let mut source = Source::from_environment(IMAGE, None, |files, variables, budget| {
        // A file can be checked without the broker that a pod's variable will name.
        let with_broker =
            |name: &str| variables(name).or_else(|| (name == "SAMPAN_MQTT_BROKER").then(|| "broker".into()));
        config::parse(files, &with_broker, budget)
    })?;
    let config = source.first()?;
    for warning in &config.warnings {
        println!("warning: {warning}");
    }
    for input in &config.inputs {
        println!("topics: {}", input.topics.join(", "));
    }
    for processor in &config.processors.list {
        println!("processor: {}", processor.name);
    }
    for aggregator in &config.aggregators {
        let names: Vec<_> = aggregator.statistics.iter().map(|statistic| statistic.name()).collect();
        println!("windows of {}: {}", format_duration(aggregator.period), names.join(", "));
    }
    for output in &config.outputs {
        let interval = format_duration(output.batching.interval);
        for server in &output.servers {
            println!("{} to {}, every {interval}", output.id, server.url);
        }
    }
    for exporter in &config.exporters {
        println!("{} on port {}", exporter.path, exporter.port);
    }
    Ok(())
}
