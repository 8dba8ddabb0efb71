//! Errands in which the program talks to its own sockets. Preview 1 has none.

use std::io;
use std::net::{TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

/// How often the sockets are asked for a connection or a datagram, and the pause in between.
const POLLS: u32 = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The bound sockets, none of which blocks.
#[derive(Default)]
pub struct Sockets {
    tcp: Vec<TcpListener>,
    udp: Vec<UdpSocket>,
}

impl Sockets {
    pub fn tcp_listen(&mut self, address: &str) -> io::Result<()> {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        self.tcp.push(listener);
        Ok(())
    }

    /// Connects, and tells which listener accepts the connection.
    pub fn tcp_connect(&self, address: &str) -> io::Result<String> {
        let _stream = TcpStream::connect(address)?;
        poll(|| {
            for (index, listener) in self.tcp.iter().enumerate() {
                if let Some((_, peer)) = ready(listener.accept())? {
                    return Ok(Some(format!("listener {} accepts from {}", index + 1, peer.ip())));
                }
            }
            Ok(None)
        })
    }

    pub fn udp_bind(&mut self, address: &str) -> io::Result<()> {
        let socket = UdpSocket::bind(address)?;
        socket.set_nonblocking(true)?;
        self.udp.push(socket);
        Ok(())
    }

    /// Sends a datagram, and tells which socket receives it.
    pub fn udp_send(&self, address: &str) -> io::Result<String> {
        let sender = UdpSocket::bind("0.0.0.0:0")?;
        sender.connect(address)?;
        sender.send(b"x")?;
        sender.set_nonblocking(true)?;
        poll(|| {
            for (index, socket) in self.udp.iter().enumerate() {
                if let Some((_, peer)) = ready(socket.recv_from(&mut [0]))? {
                    return Ok(Some(format!("socket {} receives from {}", index + 1, peer.ip())));
                }
            }
            // A connected socket learns of a closed port when it receives.
            ready(sender.recv(&mut [0]))?;
            Ok(None)
        })
    }

    /// The local addresses of the sockets, without their ports.
    pub fn addresses(&self) -> io::Result<String> {
        let tcp = self.tcp.iter().map(TcpListener::local_addr);
        let udp = self.udp.iter().map(UdpSocket::local_addr);
        let mut addresses = Vec::new();
        for address in tcp.chain(udp) {
            addresses.push(address?.ip().to_string());
        }
        Ok(format!("[{}]", addresses.join(" ")))
    }
}

/// The first IPv4 address of a name. Whether it has IPv6 addresses depends on the machine.
pub fn resolve(name: &str) -> io::Result<String> {
    let address = (name, 0).to_socket_addrs()?.find(|address| address.is_ipv4());
    Ok(address.map_or_else(|| "no IPv4 address".to_owned(), |address| address.ip().to_string()))
}

/// `None` if the call would have blocked.
fn ready<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}

fn poll(attempt: impl Fn() -> io::Result<Option<String>>) -> io::Result<String> {
    for _ in 0..POLLS {
        if let Some(outcome) = attempt()? {
            return Ok(outcome);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok("nothing arrives".to_owned())
}
