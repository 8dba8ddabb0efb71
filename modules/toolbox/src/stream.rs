//! An open descriptor's target: a file, a pipe, a standard stream, a socket, a text. Bytes that were read ahead
//! stay with the stream, so that programs which share it lose none.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

use crate::pipe;
use crate::reactor;
use crate::sys;

/// The size of a read in bytes.
pub const PIECE: usize = 64 << 10;

enum Device {
    /// Is empty, and discards what is written.
    Null,
    Input(sys::Input),
    Output(sys::Output),
    Socket(sys::Input, sys::Output),
    File {
        file: sys::File,
        position: Cell<u64>,
    },
    Reader(pipe::Reader),
    Writer(pipe::Writer),
    /// Keeps the written bytes.
    Memory(RefCell<Vec<u8>>),
}

struct Open {
    device: Device,
    ahead: RefCell<Vec<u8>>,
    /// How many bytes of `ahead` have been consumed.
    taken: Cell<usize>,
}

/// An open stream; clones share it.
#[derive(Clone)]
pub struct Stream(Rc<Open>);

impl Stream {
    fn new(device: Device) -> Self {
        Self(Rc::new(Open { device, ahead: RefCell::default(), taken: Cell::new(0) }))
    }

    pub fn null() -> Self {
        Self::new(Device::Null)
    }

    pub fn input(input: sys::Input) -> Self {
        Self::new(Device::Input(input))
    }

    pub fn output(output: sys::Output) -> Self {
        Self::new(Device::Output(output))
    }

    pub fn socket((input, output): (sys::Input, sys::Output)) -> Self {
        Self::new(Device::Socket(input, output))
    }

    pub fn file(file: sys::File) -> Self {
        Self::new(Device::File { file, position: Cell::new(0) })
    }

    /// The two ends of a pipe, the reading one first.
    pub fn pipe() -> (Self, Self) {
        let (reader, writer) = pipe::pipe();
        (Self::new(Device::Reader(reader)), Self::new(Device::Writer(writer)))
    }

    /// Text to read.
    pub fn text(text: Vec<u8>) -> Self {
        let stream = Self::null();
        stream.0.ahead.replace(text);
        stream
    }

    /// A stream that keeps the written bytes for [`Stream::kept`].
    pub fn memory() -> Self {
        Self::new(Device::Memory(RefCell::default()))
    }

    /// The bytes that were written so far.
    pub fn kept(&self) -> Vec<u8> {
        match &self.0.device {
            Device::Memory(kept) => kept.take(),
            _ => Vec::new(),
        }
    }

    async fn more(&self) -> io::Result<Vec<u8>> {
        match &self.0.device {
            Device::Null | Device::Output(_) | Device::Writer(_) | Device::Memory(_) => Ok(Vec::new()),
            Device::Input(input) | Device::Socket(input, _) => loop {
                if let Some(bytes) = input.read(PIECE)? {
                    return Ok(bytes);
                }
                reactor::wait(input.event()).await;
            },
            Device::File { file, position } => {
                let bytes = file.read(PIECE, position.get())?;
                position.set(position.get() + bytes.len() as u64);
                Ok(bytes)
            }
            Device::Reader(reader) => Ok(reader.read().await),
        }
    }

    /// The next bytes; empty at the end.
    ///
    /// # Errors
    /// Those of the device.
    pub async fn read(&self) -> io::Result<Vec<u8>> {
        let ahead = self.take(usize::MAX);
        if ahead.is_empty() { self.more().await } else { Ok(ahead) }
    }

    /// At most this many bytes; empty at the end.
    ///
    /// # Errors
    /// Those of the device.
    pub async fn read_most(&self, most: usize) -> io::Result<Vec<u8>> {
        if self.left() == 0 {
            let more = self.more().await?;
            self.put_back(more);
        }
        Ok(self.take(most))
    }

    /// Exactly this many bytes, or fewer at the end.
    ///
    /// # Errors
    /// Those of the device.
    pub async fn read_exactly(&self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = self.read_most(count).await?;
        while bytes.len() < count {
            let more = self.read_most(count - bytes.len()).await?;
            if more.is_empty() {
                break;
            }
            bytes.extend(more);
        }
        Ok(bytes)
    }

    /// All bytes up to the end.
    ///
    /// # Errors
    /// Those of the device.
    pub async fn read_all(&self) -> io::Result<Vec<u8>> {
        let mut all = self.read().await?;
        loop {
            let more = self.read().await?;
            if more.is_empty() {
                return Ok(all);
            }
            all.extend(more);
        }
    }

    /// The next line with its delimiter, which the last line may lack; `None` at the end.
    ///
    /// # Errors
    /// Those of the device.
    pub async fn line(&self, delimiter: u8) -> io::Result<Option<Vec<u8>>> {
        let mut searched = 0;
        loop {
            if let Some(length) = self.find(delimiter, searched) {
                return Ok(Some(self.take(length)));
            }
            searched = self.left();
            let more = self.more().await?;
            if more.is_empty() {
                let rest = self.take(usize::MAX);
                return Ok(Some(rest).filter(|rest| !rest.is_empty()));
            }
            self.put_back(more);
        }
    }

    /// Whether a complete line has been read ahead.
    pub fn has_line(&self, delimiter: u8) -> bool {
        self.find(delimiter, 0).is_some()
    }

    fn left(&self) -> usize {
        self.0.ahead.borrow().len() - self.0.taken.get()
    }

    fn find(&self, delimiter: u8, from: usize) -> Option<usize> {
        let ahead = self.0.ahead.borrow();
        let rest = ahead.get(self.0.taken.get() + from..)?;
        rest.iter().position(|byte| *byte == delimiter).map(|place| from + place + 1)
    }

    fn take(&self, most: usize) -> Vec<u8> {
        let mut ahead = self.0.ahead.borrow_mut();
        let taken = self.0.taken.get();
        let count = most.min(ahead.len() - taken);
        if taken == 0 && count == ahead.len() {
            return std::mem::take(&mut *ahead);
        }
        let bytes = ahead.get(taken..taken + count).unwrap_or_default().to_vec();
        self.0.taken.set(taken + count);
        if taken + count == ahead.len() {
            ahead.clear();
            self.0.taken.set(0);
        }
        bytes
    }

    /// Forgets what has been read ahead.
    pub fn discard(&self) {
        self.take(usize::MAX);
    }

    /// Returns bytes that were read last and not needed.
    pub fn give_back(&self, bytes: &[u8]) {
        let rest = self.take(usize::MAX);
        self.put_back([bytes, &rest].concat());
    }

    /// Adds to the bytes that were read ahead.
    fn put_back(&self, bytes: Vec<u8>) {
        let mut ahead = self.0.ahead.borrow_mut();
        let taken = self.0.taken.replace(0);
        ahead.drain(..taken);
        if ahead.is_empty() { *ahead = bytes } else { ahead.extend(bytes) }
    }

    /// Writes all bytes.
    ///
    /// # Errors
    /// Those of the device; `BrokenPipe` when the reading end is closed.
    pub async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        reactor::heed_interrupt().await;
        match &self.0.device {
            Device::Null => Ok(()),
            Device::Input(_) | Device::Reader(_) => Err(io::Error::other("not open for writing")),
            Device::Output(output) | Device::Socket(_, output) => {
                while !bytes.is_empty() {
                    match output.write(bytes)? {
                        0 => reactor::wait(output.event()).await,
                        count => bytes = bytes.get(count..).unwrap_or_default(),
                    }
                }
                Ok(())
            }
            Device::File { file, position } => {
                while !bytes.is_empty() {
                    let count = file.write(bytes, position.get())?;
                    if count == 0 {
                        return Err(io::ErrorKind::WriteZero.into());
                    }
                    position.set(position.get() + count as u64);
                    bytes = bytes.get(count..).unwrap_or_default();
                }
                Ok(())
            }
            Device::Writer(writer) => writer.write(bytes).await,
            Device::Memory(kept) => {
                kept.borrow_mut().extend_from_slice(bytes);
                Ok(())
            }
        }
    }

    /// Tells the other side of a socket that no more data comes.
    pub fn finish(&self) {
        if let Device::Socket(_, output) = &self.0.device {
            output.finish();
        }
    }

    /// The file behind the stream.
    pub fn as_file(&self) -> Option<&sys::File> {
        match &self.0.device {
            Device::File { file, .. } => Some(file),
            _ => None,
        }
    }

    /// Continues at another position of a file.
    pub fn seek(&self, to: u64) {
        if let Device::File { position, .. } = &self.0.device {
            position.set(to);
            self.0.ahead.take();
            self.0.taken.set(0);
        }
    }
}
