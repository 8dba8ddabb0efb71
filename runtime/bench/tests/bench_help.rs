//! The benchmarks are run by hand; the tests only check that the program starts and prints its help.
#![allow(clippy::unwrap_used, reason = "tests fail loudly")]

use std::process::Command;

#[test]
fn help_names_every_benchmark() {
    let program = std::env::var("CARGO_BIN_EXE_sampan-bench").unwrap();
    let output = Command::new(program).arg("--help").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{text}");
    for command in ["start", "idle", "pods", "http", "wasmtime", "density", "application", "store", "faults"]
    {
        assert!(text.contains(&format!("- {command}")), "{command} is missing: {text}");
    }
}
