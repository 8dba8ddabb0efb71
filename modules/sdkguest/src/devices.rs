//! Calls of serial ports, GPIO lines and I²C buses.

use std::time::Duration;

use sampan_guest::device::gpio::{self, Bias, Line, Mode};
use sampan_guest::device::i2c::{Bus, I2c as _, Operation};
use sampan_guest::device::serial::{self, Port};
use sampan_guest::net::Link as _;
use sampan_guest::{device, modbus};

use crate::{Outcome, shown};

const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(10);

pub fn call(words: &[&str]) -> Outcome {
    let settings = serial::Settings { stop_bits: 2, ..serial::Settings::new(19_200) };
    match *words {
        ["devices"] => shown(device::granted()),
        ["echo", name] => {
            let mut port = Port::open(name, settings)?;
            println!(
                "{:?} {:?}",
                port.receive(SHORT)?,
                Port::open(name, settings).err().map(|e| e.to_string())
            );
            loop {
                let bytes = port.receive(LONG)?;
                port.send(&bytes, LONG)?;
            }
        }
        ["rtu", name] => {
            let mut client = modbus::Client::rtu(name, settings);
            client.timeout = LONG;
            shown(client.read_holding_registers(17, 107, 3)?)
        }
        ["gpio", name, input, output] => {
            let edges = gpio::Settings::new(Mode::Edges);
            let inverted =
                gpio::Settings { active_low: true, bias: Bias::PullUp, debounce_micros: 500, ..edges };
            let input = Line::open(name, input.parse()?, inverted)?;
            let output = Line::open(
                name,
                output.parse()?,
                gpio::Settings { initial: true, ..gpio::Settings::new(Mode::Output) },
            )?;
            let before = (input.get()?, input.next_edge(SHORT)?);
            output.set(false)?;
            shown((before, input.get()?, input.next_edge(LONG)?))
        }
        ["i2c", name, address, length] => {
            let (mut bus, address) = (Bus::open(name)?, address.parse()?);
            let (mut first, mut rest) = ([0], vec![0; length.parse()?]);
            let written =
                bus.transaction(address, &mut [Operation::Write(&[4]), Operation::Write(&[7, 8, 9])]);
            let read = &mut [Operation::Write(&[4]), Operation::Read(&mut first), Operation::Read(&mut rest)];
            shown(written.and(bus.transaction(address, read)).map(|()| (first, rest)))
        }
        _ => Err(format!("unknown call {words:?}").into()),
    }
}
