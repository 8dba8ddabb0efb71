//! The guest of `examples/appliance`: holds the room at the temperature in `TARGET`, through the firmware's interface.

use std::error::Error;
use std::fs::File;
use std::io::Write as _;
use std::time::Duration;

use bindings::acme::heater::control;

#[allow(unsafe_code, reason = "generated code")]
mod bindings {
    wit_bindgen::generate!({ path: "../../examples/appliance/wit" });
}

/// The customer's data: a line for each target that has been in force.
const HISTORY: &str = "/data/history";

fn main() -> Result<(), Box<dyn Error>> {
    let target: f32 = std::env::var("TARGET")?.parse()?;
    let mut history = File::options().create(true).append(true).open(HISTORY)?;
    writeln!(history, "{target}")?;
    history.sync_all()?;
    println!("the target is {target} °C");
    loop {
        control::set_relay(control::temperature() < target);
        std::thread::sleep(Duration::from_secs(1));
    }
}
