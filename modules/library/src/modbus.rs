//! `sampan:library/modbus`.

use std::cell::RefCell;

use sampan_guest::device::serial::{Parity, Settings};
use sampan_guest::modbus::{Client, Error};

use crate::wit::modbus as wit;
use crate::{Library, millis};

impl From<Error> for wit::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Exception(code) => Self::Exception(code),
            Error::Io(error) => Self::Io(error.to_string()),
        }
    }
}

impl wit::Guest for Library {
    type Client = RefCell<Client>;
}

fn export(mut client: Client, timeout: u32) -> wit::Client {
    client.timeout = millis(timeout);
    wit::Client::new(RefCell::new(client))
}

impl wit::GuestClient for RefCell<Client> {
    fn tcp(address: String, timeout: u32) -> wit::Client {
        export(Client::tcp(&address), timeout)
    }

    fn rtu(device: String, baud: u32, parity: wit::Parity, stop_bits: u8, timeout: u32) -> wit::Client {
        let parity = match parity {
            wit::Parity::None => Parity::None,
            wit::Parity::Even => Parity::Even,
            wit::Parity::Odd => Parity::Odd,
        };
        export(Client::rtu(&device, Settings { parity, stop_bits, ..Settings::new(baud) }), timeout)
    }

    fn read_coils(&self, unit: u8, first: u16, count: u16) -> Result<Vec<bool>, wit::Error> {
        Ok(self.borrow_mut().read_coils(unit, first, count)?)
    }

    fn read_discrete_inputs(&self, unit: u8, first: u16, count: u16) -> Result<Vec<bool>, wit::Error> {
        Ok(self.borrow_mut().read_discrete_inputs(unit, first, count)?)
    }

    fn read_holding_registers(&self, unit: u8, first: u16, count: u16) -> Result<Vec<u16>, wit::Error> {
        Ok(self.borrow_mut().read_holding_registers(unit, first, count)?)
    }

    fn read_input_registers(&self, unit: u8, first: u16, count: u16) -> Result<Vec<u16>, wit::Error> {
        Ok(self.borrow_mut().read_input_registers(unit, first, count)?)
    }

    fn write_coil(&self, unit: u8, address: u16, value: bool) -> Result<(), wit::Error> {
        Ok(self.borrow_mut().write_coil(unit, address, value)?)
    }

    fn write_coils(&self, unit: u8, first: u16, values: Vec<bool>) -> Result<(), wit::Error> {
        Ok(self.borrow_mut().write_coils(unit, first, &values)?)
    }

    fn write_register(&self, unit: u8, address: u16, value: u16) -> Result<(), wit::Error> {
        Ok(self.borrow_mut().write_register(unit, address, value)?)
    }

    fn write_registers(&self, unit: u8, first: u16, values: Vec<u16>) -> Result<(), wit::Error> {
        Ok(self.borrow_mut().write_registers(unit, first, &values)?)
    }
}
