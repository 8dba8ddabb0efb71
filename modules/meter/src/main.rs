//! An electricity meter, a gateway that reads it, and a collector that receives the readings.

mod collector;
mod device;
mod gateway;
mod serve;

use std::io;
use std::process::ExitCode;

fn main() -> ExitCode {
    sampan_guest::logging::init();
    let role = std::env::args().nth(1).unwrap_or_default();
    let ended = match role.as_str() {
        "device" => device::run(),
        "gateway" => gateway::run(),
        "collector" => collector::run(),
        _ => Err(io::Error::other("say what to be: device, gateway or collector")),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("meter: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The value of an environment variable, or a default.
fn setting(name: &str, otherwise: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| otherwise.to_owned())
}
