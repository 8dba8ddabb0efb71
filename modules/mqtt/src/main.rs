//! An MQTT broker with bridges, which reads `mosquitto.conf`: the image `sampan/mqtt`.

mod access;
mod broker;
mod config;
mod files;
mod memory;
mod message;
mod settings;
mod shell;
mod store;
mod text;
mod websocket;

use std::process::ExitCode;

fn main() -> ExitCode {
    sampan_guest::logging::init();
    match shell::run(std::env::args().skip(1).collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::error!("{error}");
            ExitCode::FAILURE
        }
    }
}
