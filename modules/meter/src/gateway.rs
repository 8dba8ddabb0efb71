//! Reads the meter periodically and publishes the readings. They stay in the outbox, across outages and restarts,
//! until the broker has acknowledged them.

use std::error::Error;
use std::io;
use std::time::{Duration, Instant};

use sampan_guest::device::serial::Settings;
use sampan_guest::mqtt::{self, Event, Message, Options};
use sampan_guest::net::Tls;
use sampan_guest::{Store, config, modbus, readiness, shutdown};

use crate::setting;

const UNIT: u8 = 1;
/// How often the gateway checks whether it must stop.
const TICK: Duration = Duration::from_millis(500);

pub fn run() -> io::Result<()> {
    let mut meter = match setting("METER", "meter:1502") {
        port if port.contains('/') => {
            let baud =
                setting("BAUD", "9600").parse().map_err(|_| io::Error::other("BAUD is not a number"))?;
            modbus::Client::rtu(&port, Settings::new(baud))
        }
        address => modbus::Client::tcp(&address),
    };
    let mut options =
        Options::new(setting("BROKER", "collector:1883"), setting("CLIENT_ID", "gateway"), "/data/outbox");
    options.tls = std::env::var_os("TLS").map(|secret| Tls::from_secret(secret.as_ref())).transpose()?;
    let (mut broker, store) = (mqtt::Client::open(options)?, Store::open("gateway")?);
    readiness::set(true);
    let mut due = Instant::now();
    while !shutdown::requested() {
        if due <= Instant::now() {
            let interval = config::get("interval")?.and_then(|seconds| seconds.trim().parse::<u32>().ok());
            due = Instant::now() + Duration::from_secs(interval.unwrap_or(1).into());
            if let Err(error) = read(&mut meter, &store, &mut broker) {
                log::warn!("no reading: {error}");
            }
        }
        match broker.poll(TICK.min(due - Instant::now())) {
            Some(Event::Connected) => log::info!("connected; {} bytes to send", broker.backlog()),
            Some(Event::Disconnected(error)) => log::warn!("readings are kept: {error}"),
            Some(Event::Discarded(what)) => log::error!("discarded {what}"),
            _ => {}
        }
    }
    if let Err(error) = broker.close(shutdown::grace_left().unwrap_or_default() / 2) {
        log::warn!("readings are kept: {error}");
    }
    Ok(())
}

fn read(meter: &mut modbus::Client, store: &Store, broker: &mut mqtt::Client) -> Result<(), Box<dyn Error>> {
    let energy =
        meter.read_input_registers(UNIT, 0, 2)?.iter().fold(0, |sum, word| sum << 16 | u32::from(*word));
    // The numbers make missing readings visible.
    let reading = format!("reading {}: {energy} Wh", store.increment("readings", 1)?);
    log::debug!("{reading}");
    Ok(broker.publish(&Message::new(setting("TOPIC", "meter/energy"), reading))?)
}
