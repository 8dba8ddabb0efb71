//! Serves the metrics over HTTP, with one request on each connection.

use super::socket::{MAX_WRITE_BYTES, Socket};

const MAX_REQUEST_BYTES: usize = 8 << 10;

pub struct Scrape {
    pub socket: Socket,
    request: Vec<u8>,
    /// The rest of the response, once the request is complete.
    response: Option<Vec<u8>>,
}

impl Scrape {
    pub fn new(socket: Socket) -> Self {
        Self { socket, request: Vec::new(), response: None }
    }

    /// Reads and writes what it can; `None` when the connection is done.
    pub fn advance(&mut self, metrics: impl FnOnce() -> String) -> Option<()> {
        self.socket.is_stalled = false;
        if self.response.is_none() {
            self.request.extend(self.socket.read().ok()?);
            if !self.request.windows(4).any(|bytes| bytes == b"\r\n\r\n") {
                return (self.request.len() < MAX_REQUEST_BYTES).then_some(());
            }
            let is_known =
                [&b"GET /metrics "[..], b"GET /metrics?"].iter().any(|start| self.request.starts_with(start));
            let (status, body) =
                if is_known { ("200 OK", metrics()) } else { ("404 Not Found", "try /metrics\n".to_owned()) };
            let headers = "Content-Type: text/plain; version=0.0.4; charset=utf-8\r\nConnection: close";
            self.response = Some(
                format!("HTTP/1.1 {status}\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
                    .into(),
            );
        }
        let response = self.response.as_mut()?;
        let count = self.socket.write(response, MAX_WRITE_BYTES).ok()?;
        response.drain(..count);
        self.socket.is_stalled |= !response.is_empty();
        self.socket.is_stalled.then_some(())
    }
}
