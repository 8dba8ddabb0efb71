//! A client or server for the stories of `.ci/stories`, which runs alike on Linux and on WASI 0.2.
//!
//! Its script has steps that are separated by `;`. What it notices goes to the file `reports/NAME` in the story's directory.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use crate::Outcome;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause between two attempts to reach a server.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// After so many polls a datagram counts as lost.
const DATAGRAM_POLLS: u32 = 250;
/// The message of `upload` and `download`.
const BLOCK: [u8; 16 << 10] = [b'x'; 16 << 10];

struct Talker {
    name: String,
    directory: PathBuf,
    /// The address that its peers should see.
    address: String,
    /// The connections and sockets; the steps use the last one.
    streams: Vec<TcpStream>,
    listener: Option<TcpListener>,
    socket: Option<UdpSocket>,
    peer: Option<SocketAddr>,
    /// What a UDP client has named as its own address.
    peers_address: String,
}

/// Carries out a script. The variables `STORY` and `ADDRESS` have the story's directory and the program's own address.
pub fn run(name: &str, script: &str) -> Outcome {
    let mut talker = Talker {
        name: name.to_owned(),
        directory: std::env::var("STORY")?.into(),
        address: std::env::var("ADDRESS")?,
        streams: Vec::new(),
        listener: None,
        socket: None,
        peer: None,
        peers_address: String::new(),
    };
    for step in script.split(';') {
        let words: Vec<&str> = step.split_whitespace().collect();
        match talker.take_step(&words) {
            Ok(None) => {}
            Ok(Some(outcome)) => talker.report(&format!("{}: {outcome}", words[0]))?,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                talker.report(&format!("{}: refused", words[0]))?
            }
            // Which error a broken connection gives depends on who notices it first.
            Err(error) => {
                eprintln!("{step}: {error}");
                talker.report(&format!("{}: fails", words[0]))?;
            }
        }
    }
    talker.report("done")?;
    // An exit would close the connections.
    crate::process::sleep(u64::MAX)
}

impl Talker {
    /// Returns what there is to report.
    fn take_step(&mut self, words: &[&str]) -> io::Result<Option<String>> {
        match *words {
            // The story.
            ["await", file] => {
                while !self.directory.join(file).exists() {
                    sleep(POLL_INTERVAL);
                }
            }
            ["touch", file] => std::fs::write(self.directory.join(file), "")?,
            ["sleep", seconds] => sleep(Duration::from_secs(number(seconds)?)),
            ["resolve", name] => {
                return Ok(Some(format!("{} addresses", (name, 0).to_socket_addrs()?.count())));
            }
            // Servers. Each greets its clients with its name.
            ["echo", port] => self.echo(number(port)?)?,
            ["listen", port] => self.listener = Some(TcpListener::bind(("0.0.0.0", number::<u16>(port)?))?),
            ["accept"] => {
                let (mut stream, peer) = present(self.listener.as_ref())?.accept()?;
                writeln!(stream, "{}", self.name)?;
                self.streams.push(stream);
                self.peer = Some(peer);
            }
            // Clients.
            ["connect", address] => {
                self.streams.push(TcpStream::connect(address)?);
                return Ok(Some("succeeds".into()));
            }
            ["reach", address, server] => self.streams.push(reach(address, server)),
            ["await-refusal", address] => {
                while !TcpStream::connect(address)
                    .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
                {
                    sleep(RETRY_INTERVAL);
                }
            }
            // Connections.
            ["send", text] => self.stream()?.write_all(format!("{text}\n").as_bytes())?,
            ["read"] => return read_line(self.stream()?).map(Some),
            ["upload", blocks] => {
                (0..number::<u32>(blocks)?).try_for_each(|_| self.stream()?.write_all(&BLOCK))?
            }
            ["download"] => return Ok(Some(format!("{} bytes", io::copy(self.stream()?, &mut io::sink())?))),
            ["shutdown"] => self.stream()?.shutdown(Shutdown::Write)?,
            ["close"] => drop(self.streams.pop()),
            // Closing a connection with unread data resets it. WASI has no other way.
            ["abort"] => {
                self.stream()?.read_exact(&mut [0])?;
                drop(self.streams.pop());
            }
            ["keep-alive"] => keep_alive(self.stream()?)?,
            ["introduce"] => {
                let line = format!("{}\n", self.address);
                self.stream()?.write_all(line.as_bytes())?;
            }
            ["recognise"] => {
                let address = read_line(self.stream()?)?;
                return Ok(Some(self.compare_peer(&address)));
            }
            _ => return self.take_datagram_step(words),
        }
        Ok(None)
    }

    fn take_datagram_step(&mut self, words: &[&str]) -> io::Result<Option<String>> {
        match *words {
            ["udp-bind", port] => {
                let socket = UdpSocket::bind(("0.0.0.0", number::<u16>(port)?))?;
                socket.set_nonblocking(true)?;
                self.socket = Some(socket);
            }
            // The server waits for a client, and responds with its name.
            ["udp-accept"] => loop {
                if let Some((address, peer)) = self.receive(DATAGRAM_POLLS)? {
                    self.peer = Some(peer);
                    self.send_datagram(&self.name)?;
                    self.peers_address = address;
                    break;
                }
            },
            ["udp-recognise"] => return Ok(Some(self.compare_peer(&self.peers_address))),
            ["udp-reach", address, server] => {
                while !self.is_udp_server(address, server).unwrap_or(false) {
                    sleep(RETRY_INTERVAL);
                }
            }
            ["udp-connect", address] => {
                present(self.socket.as_ref())?.connect(address)?;
                self.peer = Some(present(self.socket.as_ref())?.peer_addr()?);
            }
            ["udp-send", text] => self.send_datagram(text)?,
            ["udp-burst", count] => {
                (0..number::<u32>(count)?).try_for_each(|_| self.send_datagram("burst"))?
            }
            ["udp-read"] => {
                let received = self.receive(DATAGRAM_POLLS)?;
                return Ok(Some(received.map_or_else(|| "nothing".to_owned(), |(text, _)| text)));
            }
            ["udp-count"] => {
                let mut count = 0;
                while let Some((text, _)) = self.receive(DATAGRAM_POLLS)? {
                    count += usize::from(text == "burst");
                }
                return Ok(Some(count.to_string()));
            }
            _ => return Err(io::Error::other("no such step")),
        }
        Ok(None)
    }

    fn report(&self, line: &str) -> io::Result<()> {
        let path = self.directory.join("reports").join(&self.name);
        OpenOptions::new().create(true).append(true).open(path)?.write_all(format!("{line}\n").as_bytes())
    }

    fn stream(&mut self) -> io::Result<&mut TcpStream> {
        present(self.streams.last_mut())
    }

    fn compare_peer(&self, address: &str) -> String {
        let is_same = self.peer.is_some_and(|peer| peer.ip().to_string() == address);
        if is_same { "the client's address" } else { "another address" }.to_owned()
    }

    /// Echoes all connections, and responds to each datagram with its name, for ever.
    fn echo(&mut self, port: u16) -> io::Result<()> {
        let listener = TcpListener::bind(("0.0.0.0", port))?;
        let socket = UdpSocket::bind(("0.0.0.0", port))?;
        listener.set_nonblocking(true)?;
        socket.set_nonblocking(true)?;
        let mut buffer = [0; 1024];
        loop {
            if let Ok((mut stream, _)) = listener.accept() {
                stream.set_nonblocking(true)?;
                drop(writeln!(stream, "{}", self.name));
                self.streams.push(stream);
            }
            self.streams.retain_mut(|stream| match stream.read(&mut buffer) {
                Ok(length) => length > 0 && stream.write_all(&buffer[..length]).is_ok(),
                Err(error) => error.kind() == ErrorKind::WouldBlock,
            });
            if let Ok((_, peer)) = socket.recv_from(&mut buffer) {
                socket.send_to(self.name.as_bytes(), peer)?;
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn send_datagram(&self, text: &str) -> io::Result<()> {
        let socket = present(self.socket.as_ref())?;
        loop {
            let sent = match socket.peer_addr() {
                Ok(_) => socket.send(text.as_bytes()),
                Err(_) => socket.send_to(text.as_bytes(), present(self.peer)?),
            };
            match sent {
                Err(error) if error.kind() == ErrorKind::WouldBlock => sleep(POLL_INTERVAL),
                sent => return sent.map(drop),
            }
        }
    }

    fn receive(&self, polls: u32) -> io::Result<Option<(String, SocketAddr)>> {
        let mut buffer = [0; 1024];
        for _ in 0..polls {
            match present(self.socket.as_ref())?.recv_from(&mut buffer) {
                Ok((length, peer)) => {
                    return Ok(Some((String::from_utf8_lossy(&buffer[..length]).into(), peer)));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => sleep(POLL_INTERVAL),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Sends its own address, and checks that the server's name comes back from the address that it was sent to.
    fn is_udp_server(&mut self, address: &str, server: &str) -> io::Result<bool> {
        let to = present(address.to_socket_addrs()?.next())?;
        self.peer = Some(to);
        self.send_datagram(&self.address)?;
        Ok(self.receive(DATAGRAM_POLLS)? == Some((server.to_owned(), to)))
    }
}

/// Connects until a server greets with this name. A Service takes a moment to learn of its endpoints.
fn reach(address: &str, server: &str) -> TcpStream {
    let attempt = || {
        let to = present(address.to_socket_addrs()?.next())?;
        let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(10))?;
        let greeting = read_line(&mut stream)?;
        io::Result::Ok((greeting == server).then_some(stream))
    };
    loop {
        match attempt() {
            Ok(Some(stream)) => return stream,
            Ok(None) | Err(_) => sleep(RETRY_INTERVAL),
        }
    }
}

/// Reads no further than the line, so that the rest stays in the socket.
fn read_line(stream: &mut TcpStream) -> io::Result<String> {
    let mut line = String::new();
    let mut byte = [0];
    while stream.read(&mut byte)? == 1 {
        if byte == *b"\n" {
            return Ok(line);
        }
        line.push(byte[0].into());
    }
    Ok("the end".to_owned())
}

/// Makes a connection fail six seconds after its peer has gone.
#[cfg(target_os = "linux")]
#[allow(
    unsafe_code,
    reason = "the standard library has no keep-alives, and this program has no dependencies"
)]
fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    unsafe extern "C" {
        fn setsockopt(socket: i32, level: i32, name: i32, value: *const i32, length: u32) -> i32;
    }
    // SO_KEEPALIVE, TCP_KEEPIDLE, TCP_KEEPINTVL and TCP_KEEPCNT.
    for (level, name) in [(1, 9), (6, 4), (6, 5), (6, 6)] {
        // SAFETY: the call only reads the four bytes of the value.
        if unsafe { setsockopt(stream.as_raw_fd(), level, name, &2, 4) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn keep_alive(_: &TcpStream) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

fn present<T>(value: Option<T>) -> io::Result<T> {
    value.ok_or_else(|| io::Error::other("an earlier step is missing or has failed"))
}

fn number<T: std::str::FromStr>(word: &str) -> io::Result<T> {
    word.parse().map_err(|_| io::Error::other(format!("{word} is not a number")))
}
