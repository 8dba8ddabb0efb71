//! The Modbus client on lines that echo, and against devices that depart from the protocol.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::time::Duration;

use sampan_guest::modbus::{
    Channel, Client, Echo, Error, Failure, Framing, Quirk, Request, Server, Table, Workarounds,
};
use sampan_guest::net::Link;

const UNIT: u8 = 17;
/// The first address that the device refuses.
const END: u16 = 0x500;

/// What comes back, given a request and the device's response.
type Fault = fn(&[u8], Vec<u8>) -> Vec<u8>;
type Change = fn(&mut Workarounds);

struct Line {
    framing: Framing,
    device: Server,
    fault: Fault,
    /// The function codes of the RTU requests.
    functions: Vec<u8>,
}

/// A connection to a line. It delivers byte by byte, and has delivered all before any timeout.
struct Port(Rc<RefCell<Line>>, VecDeque<u8>);

impl Link for Port {
    fn send(&mut self, bytes: &[u8], _: Duration) -> io::Result<()> {
        let line = &mut *self.0.borrow_mut();
        line.functions.push(bytes[1]);
        let response = line.device.answer(line.framing, &mut bytes.to_vec())?;
        self.1.extend((line.fault)(bytes, response));
        Ok(())
    }

    fn receive(&mut self, timeout: Duration) -> io::Result<Vec<u8>> {
        if timeout < Duration::from_millis(20) {
            return Ok(self.1.drain(..).collect());
        }
        if self.1.is_empty() {
            std::thread::sleep(timeout);
        }
        Ok(self.1.pop_front().into_iter().collect())
    }
}

fn line(framing: Framing, fault: Fault) -> Rc<RefCell<Line>> {
    let device = Server {
        unit: UNIT,
        coils: vec![true; END.into()],
        holding_registers: (0..END).collect(),
        ..Server::default()
    };
    Rc::new(RefCell::new(Line { framing, device, fault, functions: Vec::new() }))
}

fn client(line: &Rc<RefCell<Line>>, change: Change) -> Client {
    let framing = line.borrow().framing;
    let line = Rc::clone(line);
    let mut client = Client::over(framing, move |_| Ok(Box::new(Port(Rc::clone(&line), VecDeque::new()))));
    let mut workarounds = Workarounds::default();
    change(&mut workarounds);
    client.set_workarounds(workarounds);
    client.timeout = Duration::from_millis(100);
    client
}

fn io_error<T: std::fmt::Debug>(result: Result<T, Error>) -> io::Error {
    let Err(Error::Io(error)) = result else { panic!("{result:?}") };
    error
}

fn echo(request: &[u8], response: Vec<u8>) -> Vec<u8> {
    [request, &response].concat()
}

fn with_checksum(mut frame: Vec<u8>) -> Vec<u8> {
    let shift = |crc: u16, _| if crc & 1 == 1 { (crc >> 1) ^ 0xa001 } else { crc >> 1 };
    let crc = frame.iter().fold(0xffff, |crc, byte| (0..8).fold(crc ^ u16::from(*byte), shift));
    frame.extend(crc.to_le_bytes());
    frame
}

#[test]
fn an_echo_confirms_no_write_even_if_that_is_the_first_request() {
    for change in [|_: &mut Workarounds| (), |all: &mut Workarounds| all.echo = Echo::Present] {
        let new = |fault| client(&line(Framing::Rtu, fault), change);
        assert!(matches!(new(echo).write_register(UNIT, END, 1), Err(Error::Exception(2))));
        assert!(matches!(new(echo).write_coil(UNIT, END, true), Err(Error::Exception(2))));
        assert!(matches!(new(echo).write_registers(UNIT, END, &[1]), Err(Error::Exception(2))));
        assert_eq!(io_error(new(echo).write_register(UNIT + 1, 0, 1)).kind(), ErrorKind::TimedOut);
        new(echo).write_register(UNIT, 0, 1).unwrap();
        new(echo).write_coils(UNIT, 0, &[true, false]).unwrap();
    }
}

#[test]
fn an_echo_that_looks_like_a_response_gives_no_values() {
    // The request for 24 coils from 0x300 on has the length and the byte count of its response.
    assert_eq!(client(&line(Framing::Rtu, echo), |_| ()).read_coils(UNIT, 0x300, 24).unwrap(), [true; 24]);
    // A zero byte after a frame leaves its checksum valid.
    let noisy = line(Framing::Rtu, |request, response| [request, &[0], &response].concat());
    assert_eq!(client(&noisy, |_| ()).read_holding_registers(UNIT, 0x400, 2).unwrap(), [0x400, 0x401]);
    let mut echoing = client(&line(Framing::Rtu, echo), |_| ());
    for address in 0x200..0x300 {
        assert_eq!(echoing.read_holding_registers(UNIT, address, 1).unwrap(), [address]);
    }
}

#[test]
fn a_line_without_an_echo_costs_one_read_at_most() {
    for (change, expected) in [((|_| ()) as Change, &[3, 6, 6][..]), (|all| all.echo = Echo::Absent, &[6, 6])]
    {
        let plain = line(Framing::Rtu, |_, response| response);
        let mut client = client(&plain, change);
        client.write_register(UNIT, 0, 1).unwrap();
        client.write_register(UNIT, 0, 2).unwrap();
        assert_eq!(plain.borrow().functions, expected);
    }
    let write_only =
        line(Framing::Rtu, |request, response| if request[1] == 3 { Vec::new() } else { response });
    client(&write_only, |_| ()).write_register(UNIT, 0, 1).unwrap();
}

#[test]
fn a_lost_or_damaged_echo_does_not_make_the_next_one_a_confirmation() {
    let faults: [Fault; 2] = [|_, response| response, |_, response| [vec![0xff; 8], response].concat()];
    for fault in faults {
        let line = line(Framing::Rtu, echo);
        let mut client = client(&line, |_| ());
        for fault in [echo, fault] {
            line.borrow_mut().fault = fault;
            assert_eq!(client.read_holding_registers(UNIT, 5, 1).unwrap(), [5]);
        }
        line.borrow_mut().fault = echo;
        assert!(matches!(client.write_register(UNIT, END, 1), Err(Error::Exception(2))));
    }
    let noisy = line(Framing::Rtu, faults[1]);
    assert_eq!(Quirk::of(&io_error(client(&noisy, |_| ()).write_register(UNIT, 0, 1))), Some(Quirk::Noise));
    assert_eq!(noisy.borrow().functions, [3]);
}

#[test]
fn each_quirk_is_named_and_has_a_workaround() {
    fn longer(_: &[u8], mut response: Vec<u8>) -> Vec<u8> {
        response[5] += 1;
        response.push(0x5f);
        response
    }
    fn changed(mut response: Vec<u8>, index: usize, change: i8) -> Vec<u8> {
        response[index] = response[index].wrapping_add_signed(change);
        response
    }
    let extra: Change = |all| all.ignores_extra_bytes = true;
    let length: Change = |all| all.ignores_length = true;
    let cases: [(Framing, Fault, Quirk, Change); 5] = [
        (Framing::Tcp, longer, Quirk::ExtraBytes, extra),
        (
            Framing::Rtu,
            |_, response| with_checksum([&response[..response.len() - 2], &[0x5f]].concat()),
            Quirk::ExtraBytes,
            extra,
        ),
        (Framing::Tcp, |_, response| changed(response, 5, 1), Quirk::WrongLength, length),
        (Framing::Tcp, |_, response| changed(response, 5, -1), Quirk::WrongLength, length),
        (
            Framing::Tcp,
            |_, response| changed(response, 0, 9),
            Quirk::OtherTransaction,
            |all| {
                all.ignores_transaction = true;
            },
        ),
    ];
    for (framing, fault, quirk, workaround) in cases {
        let line = line(framing, fault);
        assert_eq!(
            Quirk::of(&io_error(client(&line, |_| ()).read_holding_registers(UNIT, 5, 2))),
            Some(quirk)
        );
        let mut client = client(&line, workaround);
        assert_eq!(client.read_holding_registers(UNIT, 5, 2).unwrap(), [5, 6], "{quirk}");
        client.write_register(UNIT, 0, 1).unwrap();
        assert!(matches!(client.write_register(UNIT, END, 1), Err(Error::Exception(2))), "{quirk}");
    }
    let counted = line(Framing::Tcp, |request, response| changed(longer(request, response), 8, 1));
    assert_eq!(client(&counted, extra).read_holding_registers(UNIT, 5, 2).unwrap(), [5, 6]);
    let denied = client(&line(Framing::Rtu, echo), |all| all.echo = Echo::Absent).read_coils(UNIT, 0, 1);
    assert_eq!(Quirk::of(&io_error(denied)), Some(Quirk::Echo));
}

#[test]
fn a_channel_names_another_unit_unless_it_ignores_that() {
    let line = line(Framing::Tcp, |_, mut response| {
        response[6] = 0xff;
        response
    });
    let mut channel =
        Channel::over(Framing::Tcp, move |_| Ok(Box::new(Port(Rc::clone(&line), VecDeque::new()))));
    let mut read = |workarounds| {
        channel.set_workarounds(workarounds);
        channel.start(UNIT, Request::read(Table::HoldingRegisters, 5, 1).unwrap());
        channel.poll(Duration::MAX).unwrap()
    };
    let mut workarounds = Workarounds::default();
    assert!(
        matches!(read(workarounds), Err(Failure::Unconfirmed(error)) if Quirk::of(&error) == Some(Quirk::OtherUnit))
    );
    workarounds.ignores_unit = true;
    assert_eq!(read(workarounds).unwrap(), [5]);
}

#[test]
fn leftovers_are_skipped_but_the_response_to_a_longer_read_is_never_taken() {
    let stray = line(Framing::Tcp, |_, response| [vec![0], response].concat());
    assert_eq!(client(&stray, |_| ()).read_holding_registers(UNIT, 5, 1).unwrap(), [5]);
    let late =
        line(Framing::Tcp, |_, response| [vec![9, 9, 0, 0, 0, 5, UNIT, 3, 2, 0, 99], response].concat());
    assert_eq!(client(&late, |_| ()).read_holding_registers(UNIT, 5, 1).unwrap(), [5]);
    let longer = line(Framing::Rtu, |_, _| with_checksum(vec![UNIT, 3, 4, 0, 98, 0, 99]));
    let result = client(&longer, |all| all.ignores_extra_bytes = true).read_holding_registers(UNIT, 5, 1);
    assert_eq!(io_error(result).kind(), ErrorKind::InvalidData);
}
