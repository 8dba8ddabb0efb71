//! Exports the Rust library through `sampan:library`. It only converts types.

mod api;
mod modbus;
mod mqtt;

use std::time::Duration;

use generated::exports::sampan::library as wit;

#[allow(unsafe_code, reason = "generated")]
mod generated {
    use super::Library;

    wit_bindgen::generate!({ path: "../../sdk/wit", world: "sampan:library/exports@0.1.0", generate_all });
    export!(Library);
}

struct Library;

fn millis(time: u32) -> Duration {
    Duration::from_millis(time.into())
}
