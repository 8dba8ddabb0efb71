//! Load from wrk, with one thread and 16 connections.

use crate::node::BenchError;

/// Requests per second. `wrapper` is a command that runs wrk, and `arguments` end with the URL. A failed request is an error.
pub(crate) fn rate(wrapper: &[&str], seconds: u64, arguments: &[&str]) -> Result<f64, BenchError> {
    let duration = format!("-d{seconds}");
    let output =
        crate::process::run("env", &[wrapper, &["wrk", "-t1", "-c16", &duration], arguments].concat())?;
    let rate = output.lines().find_map(|line| line.strip_prefix("Requests/sec:")?.trim().parse().ok());
    rate.filter(|_| !output.contains("Socket errors") && !output.contains("Non-2xx"))
        .ok_or(BenchError::Failed(output))
}
