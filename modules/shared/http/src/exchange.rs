//! A request that its program serves piece by piece: its body, its response, or both. The program limits its time and its buffers.

use std::io::Write as _;

use crate::body::MAX_HEAD_BYTES;
use crate::server::Connection;
use crate::socket::Socket;
use crate::wire::Framing;

const GONE: &str = "the client has closed the connection";

/// See the module's description. Dropping it cuts the response off, in a way that the client notices.
pub struct Exchange {
    connection: Connection,
    /// `None` before the response has begun.
    framing: Option<Framing>,
}

impl Exchange {
    pub(crate) fn new(connection: Connection) -> Self {
        Self { connection, framing: None }
    }

    pub fn socket(&self) -> &Socket {
        &self.connection.socket
    }

    pub fn has_responded(&self) -> bool {
        self.framing.is_some()
    }

    /// The bytes that wait for the client.
    pub fn unsent(&self) -> usize {
        self.connection.unsent.len()
    }

    /// The next piece of the request's body, which is empty at its end; `None` if nothing has arrived.
    pub fn read(&mut self) -> Result<Option<Vec<u8>>, &'static str> {
        loop {
            let bytes = self.connection.parser.take_rest().map_err(|_| "the request's body is malformed")?;
            if !bytes.is_empty() || self.connection.parser.rest.is_none() {
                return Ok(Some(bytes));
            }
            if !self.receive()? {
                return Ok(None);
            }
        }
    }

    /// Fails if the client has left. That does not show while much of its input is unread.
    pub fn check(&mut self) -> Result<(), &'static str> {
        // A client that has sent its whole body may close its side, and the body must still be read.
        let parser = &self.connection.parser;
        if parser.rest.is_none() && parser.input.len() < MAX_HEAD_BYTES {
            self.receive()?;
        }
        Ok(())
    }

    /// Returns whether anything has arrived.
    fn receive(&mut self) -> Result<bool, &'static str> {
        let bytes = self.connection.socket.read().map_err(|_| GONE)?;
        self.connection.parser.input.extend(&bytes);
        Ok(!bytes.is_empty())
    }

    /// Begins the response. Its body is in chunks, unless the headers have its length.
    pub fn begin(&mut self, status: u16, headers: &[(String, String)]) {
        let (head, framing) = self.connection.parser.encode_head(status, headers, None);
        self.connection.unsent.extend(head.as_bytes());
        self.framing = Some(framing);
    }

    /// Adds to the response's body.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        let unsent = &mut self.connection.unsent;
        match self.framing.as_mut().ok_or("the response has not begun")? {
            // An empty chunk would be the last one.
            _ if bytes.is_empty() => {}
            Framing::Nothing => {}
            Framing::Close => unsent.extend(bytes),
            Framing::Length(left) => {
                *left = left
                    .checked_sub(bytes.len() as u64)
                    .ok_or("the body is longer than its content-length")?;
                unsent.extend(bytes);
            }
            Framing::Chunks => {
                let _ = write!(unsent, "{:x}\r\n", bytes.len());
                unsent.extend(bytes.iter().chain(b"\r\n"));
            }
        }
        Ok(())
    }

    /// Sends what is possible now. Returns whether nothing is left.
    pub fn flush(&mut self) -> Result<bool, &'static str> {
        let Connection { socket, unsent, .. } = &mut self.connection;
        socket.write_from(unsent).map_err(|_| GONE)?;
        Ok(unsent.is_empty())
    }

    /// Whether the response lacks bytes that its head has announced.
    pub fn is_short(&self) -> bool {
        matches!(self.framing, Some(Framing::Length(1..)))
    }

    /// The connection, with the end of the response; `None` if that is too short.
    pub(crate) fn end(mut self) -> Option<Connection> {
        if self.framing == Some(Framing::Chunks) {
            self.connection.unsent.extend(b"0\r\n\r\n");
        }
        (!self.is_short()).then_some(self.connection)
    }

    /// After a response with status 101: the socket, what has been read from it, and what must still be written.
    pub fn into_socket(self) -> (Socket, Vec<u8>, Vec<u8>) {
        let Connection { socket, parser, unsent, .. } = self.connection;
        (socket, parser.input, unsent)
    }
}
