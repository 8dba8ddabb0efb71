//! The system's interface on the machine that builds the toolbox, for tests.

use std::fs::{self, File as OsFile, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::event::{PollFd, PollFlags, Timespec};

use super::{How, Kind, Request, Response, Stat, Time};

/// An event to wait for.
pub enum Event {
    After(Instant),
    Readable(Rc<OsFile>),
    Writable(Rc<OsFile>),
    Never,
}

impl Event {
    pub fn after(duration: Duration) -> Self {
        Instant::now().checked_add(duration).map_or(Self::Never, Self::After)
    }
}

/// The stop request.
pub fn stop_event() -> Event {
    Event::Never
}

/// The next Ctrl-C.
pub fn interrupt_event() -> Event {
    Event::Never
}

/// Whether that event has occurred.
pub fn is_interrupted() -> bool {
    false
}

/// Which of the events have occurred; with `wait`, waits for at least one.
pub fn poll(events: &[&Event], wait: bool) -> Vec<bool> {
    let now = Instant::now();
    let next = events.iter().filter_map(|event| match event {
        Event::After(at) => Some(at.saturating_duration_since(now)),
        _ => None,
    });
    let limit = if wait { next.min() } else { Some(Duration::ZERO) };
    let limit = limit.and_then(|limit| Timespec::try_from(limit).ok());
    let mut places = Vec::new();
    let mut files = Vec::new();
    for (place, event) in events.iter().enumerate() {
        let (file, flags) = match event {
            Event::Readable(file) => (file, PollFlags::IN),
            Event::Writable(file) => (file, PollFlags::OUT),
            _ => continue,
        };
        places.push(place);
        files.push(PollFd::new(file, flags));
    }
    let _ = rustix::event::poll(&mut files, limit.as_ref());
    let now = Instant::now();
    let mut happened: Vec<bool> =
        events.iter().map(|event| matches!(event, Event::After(at) if *at <= now)).collect();
    for (place, file) in places.into_iter().zip(&files) {
        if let Some(happened) = happened.get_mut(place) {
            *happened = !file.revents().is_empty();
        }
    }
    happened
}

fn ready(file: &Rc<OsFile>, flags: PollFlags) -> bool {
    let mut list = [PollFd::new(file, flags)];
    rustix::event::poll(&mut list, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok_and(|ready| ready > 0)
}

/// A readable stream.
pub struct Input(Rc<OsFile>);

impl Input {
    /// Some bytes; `None`: no data yet; empty: the end.
    pub fn read(&self, most: usize) -> io::Result<Option<Vec<u8>>> {
        if !ready(&self.0, PollFlags::IN) {
            return Ok(None);
        }
        let mut bytes = vec![0; most];
        let count = (&*self.0).read(&mut bytes)?;
        bytes.truncate(count);
        Ok(Some(bytes))
    }

    pub fn event(&self) -> Event {
        Event::Readable(self.0.clone())
    }
}

/// A writable stream.
pub struct Output(Rc<OsFile>);

impl Output {
    /// Returns how many bytes were written; 0 if none can be written now.
    pub fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        if !ready(&self.0, PollFlags::OUT) {
            return Ok(0);
        }
        (&*self.0).write(bytes.get(..4096).unwrap_or(bytes))
    }

    pub fn event(&self) -> Event {
        Event::Writable(self.0.clone())
    }

    /// Waits until everything has been written.
    pub fn flush(&self) {}

    /// Tells the other side that no more data comes.
    pub fn finish(&self) {
        let _ = rustix::net::shutdown(&*self.0, rustix::net::Shutdown::Write);
    }
}

fn own(fd: io::Result<OwnedFd>) -> Rc<OsFile> {
    Rc::new(fd.map_or_else(|_| OsFile::open("/dev/null").expect("there is a /dev/null"), OsFile::from))
}

pub fn stdin() -> Input {
    Input(own(io::stdin().as_fd().try_clone_to_owned()))
}

pub fn stdout() -> Output {
    Output(own(io::stdout().as_fd().try_clone_to_owned()))
}

pub fn stderr() -> Output {
    Output(own(io::stderr().as_fd().try_clone_to_owned()))
}

/// Whether a standard stream is a terminal.
pub fn is_terminal(descriptor: u32) -> bool {
    use std::io::IsTerminal as _;
    match descriptor {
        0 => io::stdin().is_terminal(),
        1 => io::stdout().is_terminal(),
        _ => io::stderr().is_terminal(),
    }
}

pub fn arguments() -> Vec<String> {
    std::env::args().collect()
}

pub fn environment() -> Vec<(String, String)> {
    std::env::vars().collect()
}

pub fn working_directory() -> String {
    std::env::current_dir().map_or("/".to_owned(), |path| path.display().to_string())
}

pub fn exit(code: u8) -> ! {
    std::process::exit(code.into())
}

pub fn now() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time { seconds: since.as_secs() as i64, nanos: since.subsec_nanos() }
}

pub fn random() -> u64 {
    use std::hash::{BuildHasher as _, Hasher as _};
    std::collections::hash_map::RandomState::new().build_hasher().finish()
}

/// An open file.
pub struct File(OsFile, How);

impl File {
    pub fn open(path: &str, how: How) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        match how {
            How::Read => options.read(true),
            How::Write => options.write(true).create(true).truncate(true),
            How::Create => options.write(true).create_new(true),
            How::Append => options.append(true).create(true),
            How::Update => options.read(true).write(true).create(true),
        };
        Ok(Self(options.open(path)?, how))
    }

    /// Bytes from a position on; empty at the end.
    pub fn read(&self, most: usize, position: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; most];
        let count = self.0.read_at(&mut bytes, position)?;
        bytes.truncate(count);
        Ok(bytes)
    }

    /// Writes at a position, or at the end if it was opened so.
    pub fn write(&self, bytes: &[u8], position: u64) -> io::Result<usize> {
        if self.1 == How::Append { (&self.0).write(bytes) } else { self.0.write_at(bytes, position) }
    }

    pub fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    pub fn sync(&self) -> io::Result<()> {
        self.0.sync_all()
    }

    pub fn resize(&self, size: u64) -> io::Result<()> {
        self.0.set_len(size)
    }
}

pub fn stat(path: &str, follow: bool) -> io::Result<Stat> {
    let found = if follow { fs::metadata(path)? } else { fs::symlink_metadata(path)? };
    let kind = match found.file_type() {
        kind if kind.is_dir() => Kind::Directory,
        kind if kind.is_file() => Kind::File,
        kind if kind.is_symlink() => Kind::Link,
        _ => Kind::Other,
    };
    Ok(Stat {
        kind,
        size: found.len(),
        links: found.nlink(),
        modified: Time { seconds: found.mtime(), nanos: found.mtime_nsec() as u32 },
        accessed: Time { seconds: found.atime(), nanos: found.atime_nsec() as u32 },
        mode: found.mode() & 0o7777,
        owner: found.uid(),
        group: found.gid(),
        may_read: rustix::fs::access(path, rustix::fs::Access::READ_OK).is_ok(),
        may_write: rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok(),
        identity: found.ino(),
    })
}

/// The names in a directory.
pub fn list(path: &str) -> io::Result<Vec<String>> {
    fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

pub fn make_directory(path: &str) -> io::Result<()> {
    fs::create_dir(path)
}

pub fn remove_directory(path: &str) -> io::Result<()> {
    fs::remove_dir(path)
}

pub fn remove_file(path: &str) -> io::Result<()> {
    fs::remove_file(path)
}

pub fn rename(from: &str, to: &str) -> io::Result<()> {
    fs::rename(from, to)
}

pub fn link(target: &str, path: &str) -> io::Result<()> {
    fs::hard_link(target, path)
}

pub fn symlink(target: &str, path: &str) -> io::Result<()> {
    std::os::unix::fs::symlink(target, path)
}

pub fn read_link(path: &str) -> io::Result<String> {
    Ok(fs::read_link(path)?.display().to_string())
}

pub fn set_modified(path: &str, time: Time) -> io::Result<()> {
    let time = UNIX_EPOCH + Duration::new(time.seconds.max(0) as u64, time.nanos);
    OsFile::open(path)?.set_modified(time)
}

pub fn set_mode(path: &str, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

pub fn set_owner(path: &str, owner: Option<u32>, group: Option<u32>) -> io::Result<()> {
    std::os::unix::fs::chown(path, owner, group)
}

/// The addresses of a host.
pub async fn resolve(host: &str) -> io::Result<Vec<std::net::IpAddr>> {
    Ok((host, 0).to_socket_addrs()?.map(|address| address.ip()).collect())
}

pub async fn connect(address: SocketAddr) -> io::Result<(Input, Output)> {
    Ok(halves(TcpStream::connect(address)?))
}

fn halves(socket: TcpStream) -> (Input, Output) {
    let socket = Rc::new(OsFile::from(OwnedFd::from(socket)));
    (Input(socket.clone()), Output(socket))
}

/// A listening socket.
pub struct Listener(TcpListener);

impl Listener {
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self(TcpListener::bind(address)?))
    }

    /// The next connection; `None` if there is none yet.
    pub fn accept(&self) -> io::Result<Option<(Input, Output)>> {
        let listener = Rc::new(OsFile::from(self.0.as_fd().try_clone_to_owned()?));
        if !ready(&listener, PollFlags::IN) {
            return Ok(None);
        }
        Ok(Some(halves(self.0.accept()?.0)))
    }

    pub fn event(&self) -> Event {
        Event::Readable(own(self.0.as_fd().try_clone_to_owned()))
    }
}

/// A connected UDP socket.
pub struct Datagrams(Input, Output);

impl Datagrams {
    pub async fn connect(server: SocketAddr) -> io::Result<Self> {
        let socket = std::net::UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect(server)?;
        let file = Rc::new(OsFile::from(std::os::fd::OwnedFd::from(socket)));
        Ok(Self(Input(file.clone()), Output(file)))
    }

    pub async fn send(&self, bytes: &[u8]) -> io::Result<()> {
        self.1.write(bytes).map(drop)
    }

    pub async fn receive(&self) -> io::Result<Vec<u8>> {
        crate::reactor::wait(self.0.event()).await;
        Ok(self.0.read(1 << 16)?.unwrap_or_default())
    }
}

/// Sends an HTTP/1.0 request, with only the features that the tests need.
pub async fn http(request: Request<'_>) -> io::Result<Response> {
    let Request { method, secure, authority, path, headers, body, tls } = request;
    if secure || tls.is_some() {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let address = if authority.contains(':') { authority.to_owned() } else { format!("{authority}:80") };
    let mut socket = TcpStream::connect(address)?;
    let mut text = format!("{method} {path} HTTP/1.0\r\nHost: {authority}\r\n");
    headers.iter().for_each(|(name, value)| text.push_str(&format!("{name}: {value}\r\n")));
    socket.write_all(format!("{text}\r\n").as_bytes())?;
    socket.write_all(body)?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte)?;
        head.extend(byte);
    }
    let head = String::from_utf8_lossy(&head).into_owned();
    let mut lines = head.lines();
    let status = lines.next().and_then(|line| line.split(' ').nth(1)?.parse().ok());
    let headers = lines.filter_map(|line| line.split_once(": ").map(|(n, v)| (n.to_owned(), v.to_owned())));
    Ok(Response {
        status: status.ok_or(io::ErrorKind::InvalidData)?,
        headers: headers.collect(),
        body: halves(socket).0,
    })
}
