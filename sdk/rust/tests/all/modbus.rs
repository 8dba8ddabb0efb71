//! The server against libmodbus (`mbpoll`), and the client against the server and against faulty devices.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpListener;
use std::time::Duration;

use rustix::pty;
use sampan_guest::modbus::{Channel, Client, Error, Failure, Framing, Request, Server};
use sampan_guest::net::{self, Link};

use crate::{TEST_TIMEOUT, run};

fn device() -> Server {
    let (coils, holding_registers) = (vec![false; 2000], vec![0; 200]);
    Server {
        unit: 17,
        coils,
        discrete_inputs: vec![true, false, false],
        holding_registers,
        input_registers: vec![230, 4660],
    }
}

/// Serves byte by byte, as a slow line delivers them.
fn serve(device: &mut Server, framing: Framing, mut stream: impl Read + Write) {
    let (mut input, mut byte) = (Vec::new(), [0]);
    while stream.read_exact(&mut byte).is_ok() {
        input.extend(byte);
        stream.write_all(&device.answer(framing, &mut input).unwrap()).unwrap();
    }
}

fn listen(framing: Framing) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, mut device) = (listener.local_addr().unwrap().port(), device());
    std::thread::spawn(move || {
        listener.incoming().for_each(|stream| serve(&mut device, framing, stream.unwrap()))
    });
    port
}

#[test]
fn libmodbus_reads_and_writes_every_table_over_tcp_and_rtu() {
    let master = pty::openpt(pty::OpenptFlags::RDWR | pty::OpenptFlags::NOCTTY).unwrap();
    pty::unlockpt(&master).unwrap();
    let terminal = pty::ptsname(&master, []).unwrap().into_string().unwrap();
    let _open = pty::ioctl_tiocgptpeer(&master, pty::OpenptFlags::RDWR | pty::OpenptFlags::NOCTTY).unwrap();
    std::thread::spawn(move || serve(&mut device(), Framing::Rtu, File::from(master)));
    for target in
        [format!("-m tcp -p {} 127.0.0.1", listen(Framing::Tcp)), format!("-m rtu -P none {terminal}")]
    {
        let poll = |options: &str, values: &str| {
            let output = run(&format!("mbpoll -1 -0 -a 17 -o 10 {options} {target} {values}"));
            output
                .lines()
                .filter_map(|line| Some(line.split_once("]:")?.1.trim()))
                .collect::<Vec<_>>()
                .join(" ")
        };
        poll("-t 0 -r 1", "1 1 0 0 0 0 0 0 1");
        poll("-t 0 -r 4", "1");
        poll("-t 4 -r 1", "258 7");
        poll("-t 4 -r 3", "9");
        assert_eq!(poll("-t 0 -r 0 -c 10", ""), "0 1 1 0 1 0 0 0 0 1");
        assert_eq!(poll("-t 1 -r 0 -c 3", ""), "1 0 0");
        assert_eq!(poll("-t 3 -r 0 -c 2", ""), "230 4660");
        assert_eq!(poll("-t 4 -r 0 -c 4", ""), "0 258 7 9");
    }
}

fn kind<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorKind {
    let Err(Error::Io(error)) = result else { panic!("{result:?}") };
    error.kind()
}

#[test]
fn the_client_uses_every_function_up_to_its_limit() {
    for framing in [Framing::Tcp, Framing::Rtu] {
        let address = format!("127.0.0.1:{}", listen(framing));
        let mut client = Client::over(framing, move |timeout| net::connect(&address, timeout));
        client.timeout = TEST_TIMEOUT;
        let (bits, words): (Vec<_>, Vec<_>) =
            ((0..1968).map(|n| n % 3 == 0).collect(), (1000..1123).collect());
        client.write_coils(17, 0, &bits).unwrap();
        client.write_coil(17, 1999, true).unwrap();
        assert_eq!(client.read_coils(17, 0, 2000).unwrap(), [bits, vec![false; 31], vec![true]].concat());
        client.write_registers(17, 2, &words).unwrap();
        // In RTU a broadcast, without an answer.
        client.write_register(0, 1, 0xffff).unwrap();
        assert_eq!(client.read_holding_registers(17, 0, 125).unwrap(), [vec![0, 0xffff], words].concat());
        assert!(matches!(client.read_input_registers(17, 1, 2), Err(Error::Exception(2))));
        assert_eq!(client.read_input_registers(17, 0, 2).unwrap(), [230, 4660]);
        assert_eq!(client.read_discrete_inputs(17, 0, 2).unwrap(), [true, false]);
        for (first, count) in [(0, 0), (0, 126), (65_535, 2)] {
            assert_eq!(kind(client.read_holding_registers(17, first, count)), ErrorKind::InvalidInput);
        }
    }
}

/// A device whose answers are changed on their way.
struct Faulty(Framing, fn(&mut Vec<u8>), Vec<u8>);

impl Link for Faulty {
    fn send(&mut self, bytes: &[u8], _: Duration) -> io::Result<()> {
        self.2 = device().answer(self.0, &mut bytes.to_vec())?;
        self.1(&mut self.2);
        Ok(())
    }

    fn receive(&mut self, _: Duration) -> io::Result<Vec<u8>> {
        Ok(std::mem::take(&mut self.2))
    }
}

#[test]
fn noise_is_skipped_and_wrong_answers_are_errors() {
    let read = |framing, unit, fault: fn(&mut Vec<u8>)| {
        let mut client = Client::over(framing, move |_| Ok(Box::new(Faulty(framing, fault, Vec::new()))));
        client.timeout = Duration::ZERO;
        client.read_input_registers(unit, 0, 1)
    };
    assert_eq!(read(Framing::Rtu, 17, |answer| answer.insert(0, 17)).unwrap(), [230]);
    assert_eq!(kind(read(Framing::Rtu, 17, |answer| answer[4] ^= 1)), ErrorKind::InvalidData);
    assert_eq!(kind(read(Framing::Rtu, 18, |_| ())), ErrorKind::TimedOut);
    // Another transaction, another function, another protocol.
    assert_eq!(kind(read(Framing::Tcp, 17, |answer| answer[1] += 1)), ErrorKind::TimedOut);
    assert_eq!(kind(read(Framing::Tcp, 17, |answer| answer[7] = 3)), ErrorKind::InvalidData);
    assert_eq!(
        kind(read(Framing::Tcp, 17, |answer| *answer = b"HTTP/1.1 400".into())),
        ErrorKind::InvalidData
    );
}

#[test]
fn a_channel_tells_unsent_requests_from_unconfirmed_ones() {
    let write = |mut channel: Channel| {
        channel.start(17, Request::write_register(0, 1));
        channel.poll(TEST_TIMEOUT).unwrap()
    };
    let faulty =
        |fault| Channel::over(Framing::Tcp, move |_| Ok(Box::new(Faulty(Framing::Tcp, fault, Vec::new()))));
    assert_eq!(write(faulty(|_| ())).unwrap(), [0_u16; 0]);
    // Another unit, another value.
    assert!(matches!(write(faulty(|answer| answer[6] = 18)), Err(Failure::Unconfirmed(_))));
    assert!(matches!(write(faulty(|answer| answer[11] = 2)), Err(Failure::Unconfirmed(_))));
    let closed = Channel::over(Framing::Tcp, |_| Err(ErrorKind::ConnectionRefused.into()));
    assert!(matches!(write(closed), Err(Failure::NotSent(_))));

    let mut silent = faulty(Vec::clear);
    silent.timeout = TEST_TIMEOUT;
    silent.start(17, Request::write_register(0, 1));
    assert!(silent.poll(Duration::ZERO).is_none() && silent.is_pending());
}
