//! The container's memory limit, and waiting without a broker.

use std::time::Duration;

use wasip2::clocks::monotonic_clock::subscribe_duration;
use wasip2::io::poll::{Pollable, poll};

// The node contains this module as it does the toolbox, so the interface without versions suits both.
#[allow(unsafe_code, missing_docs, clippy::all, clippy::restriction, reason = "generated")]
mod generated {
    wit_bindgen::generate!({
        path: "../toolbox/wit",
        inline: "package sampan:js; world js { import sampan:toolbox/container; }",
        world: "sampan:js/js",
        generate_all,
    });
}

/// The container's limit, or the node's allocatable memory if that is less.
pub fn memory_limit() -> u64 {
    generated::sampan::toolbox::container::describe().memory_limit
}

/// Waits until the time has passed or one of the events is ready.
pub fn wait(time: Duration, events: &[&Pollable]) {
    let late = subscribe_duration(time.as_nanos().try_into().unwrap_or(u64::MAX));
    poll(&[events, &[&late]].concat());
}
