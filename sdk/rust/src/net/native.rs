//! TCP outside of pods.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::mpsc;
use std::time::Duration;

use super::{Dial, Link};

/// The standard library refuses a timeout of zero.
const SHORTEST: Duration = Duration::from_micros(1);

struct Connection(TcpStream);

pub(super) fn dial(name: String, port: u16) -> Dial {
    let (done, result) = mpsc::channel();
    std::thread::spawn(move || done.send(TcpStream::connect((name, port))));
    Box::new(move |timeout, _| {
        let Some(stream) = result.recv_timeout(timeout).ok().transpose()? else { return Ok(None) };
        stream.set_nodelay(true)?;
        Ok(Some(Box::new(Connection(stream))))
    })
}

impl Link for Connection {
    fn send(&mut self, bytes: &[u8], timeout: Duration) -> io::Result<()> {
        self.0.set_write_timeout(Some(timeout.max(SHORTEST)))?;
        self.0.write_all(bytes)
    }

    fn receive(&mut self, timeout: Duration) -> io::Result<Vec<u8>> {
        self.0.set_read_timeout(Some(timeout.max(SHORTEST)))?;
        let mut bytes = vec![0; 16 << 10];
        match self.0.read(&mut bytes) {
            Ok(0) => return Err(crate::host::closed()),
            Ok(length) => bytes.truncate(length),
            Err(error) if error.kind() == ErrorKind::Interrupted => return self.receive(timeout),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                bytes.clear()
            }
            Err(error) => return Err(error),
        }
        Ok(bytes)
    }
}
