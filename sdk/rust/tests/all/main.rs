//! The protocols against other implementations: Debian's `mosquitto`, `mosquitto-clients` and `mbpoll`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests fail loudly"
)]

mod cloud;
mod modbus;
mod modbus_quirks;
mod mqtt;
mod mqtt_problems;

/// Far longer than any test takes, so that a hanging test fails.
const TEST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// Runs a program with arguments that contain no spaces, and returns its output.
fn run(line: &str) -> String {
    let mut words = line.split_whitespace();
    let output = std::process::Command::new(words.next().unwrap()).args(words).output().expect(line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}
