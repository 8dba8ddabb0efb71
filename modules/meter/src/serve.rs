//! A TCP server for one client at a time, like most small devices.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use sampan_guest::{readiness, shutdown};

use crate::setting;

/// Takes whole requests out of the received bytes and returns the bytes to send; `None` ends the connection.
type Answer<'a> = &'a mut dyn FnMut(&mut Vec<u8>) -> io::Result<Option<Vec<u8>>>;

pub fn serve(default_address: &str, answer: Answer<'_>) -> io::Result<()> {
    let listener = TcpListener::bind(setting("LISTEN", default_address))?;
    listener.set_nonblocking(true)?;
    readiness::set(true);
    while let Some((stream, _)) = unless_stopped(|| listener.accept())? {
        if let Err(error) = connection(stream, answer) {
            log::warn!("a connection failed: {error}");
        }
    }
    Ok(())
}

/// Repeats a call that would block; `None` once the container must stop.
fn unless_stopped<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<Option<T>> {
    let mut pause = Duration::ZERO;
    while !shutdown::within(pause) {
        match call() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => pause = Duration::from_millis(50),
            done => return done.map(Some),
        }
    }
    Ok(None)
}

fn connection(mut stream: TcpStream, answer: Answer<'_>) -> io::Result<()> {
    let (mut input, mut buffer) = (Vec::new(), [0; 1024]);
    stream.set_nonblocking(true)?;
    while let Some(length @ 1..) = unless_stopped(|| stream.read(&mut buffer))? {
        input.extend(&buffer[..length]);
        let Some(output) = answer(&mut input)? else { break };
        stream.write_all(&output)?;
    }
    Ok(())
}
