//! Carries a request to its server and brings the response, without ever waiting.

use std::fmt::Write as _;
use std::time::Duration;

use sampan_guest::net::{Connecting, Pollable, Tls};
use sampan_guest::problems::Cause;
use sampan_http::{Ended, Socket};

use super::response::Parser;
use super::{Response, Url};

/// A router on the way may have forgotten a connection that was idle for longer.
const MAX_IDLE: Duration = Duration::from_secs(55);

/// How a server is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub url: Url,
    pub proxy: Option<Url>,
    pub tls: Tls,
    pub verification: Verification,
    /// The time for connecting, for each progress in sending, and then for the whole response.
    pub timeout: Duration,
}

/// The name that a server's certificate must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verification {
    Host,
    Name(String),
    AnyName,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    pub method: &'static str,
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// The server is away, or has sent no valid response.
    Unreachable(String),
    /// TLS has failed, or the proxy denies the connection.
    Refused(Cause, String),
    /// The request was sent, or a part of it, and no response has come in time.
    TimedOut,
    /// The server had closed the connection of an earlier request. The next attempt opens a new one.
    Stale,
}

#[derive(Default)]
pub struct Client {
    /// The connection of the last request, and since when it is idle.
    idle: Option<(Socket, Duration)>,
    exchange: Option<Exchange>,
    /// Whether the last request was sent to its end, so that the server may have carried it out.
    pub has_sent: bool,
}

struct Exchange {
    stage: Stage,
    request: Transfer,
    is_reused: bool,
    deadline: Duration,
}

enum Stage {
    Connecting(Connecting),
    /// With the request for a tunnel, until a proxy has granted that.
    Open(Socket, Option<Transfer>),
}

/// The bytes of a request, and its response so far.
struct Transfer {
    bytes: Vec<u8>,
    sent: usize,
    parser: Parser,
}

impl Client {
    /// Begins a request. The server must be that of the last one, unless that has failed.
    pub fn start(&mut self, server: &Server, request: Request, now: Duration) -> Result<(), Failure> {
        let idle =
            self.idle.take().filter(|(socket, since)| now < *since + MAX_IDLE && !socket.readable().ready());
        let is_reused = idle.is_some();
        let stage = match idle {
            Some((socket, _)) => Stage::Open(socket, None),
            None => {
                let first = server.proxy.as_ref().unwrap_or(&server.url);
                Stage::Connecting(
                    Connecting::start(&first.host, first.port, server.timeout).map_err(unreachable)?,
                )
            }
        };
        let request = Transfer { bytes: encode(server, request), sent: 0, parser: Parser::default() };
        self.has_sent = false;
        self.exchange = Some(Exchange { stage, request, is_reused, deadline: now + server.timeout });
        Ok(())
    }

    /// Sends and receives what is possible now. Returns the result when there is one.
    pub fn advance(&mut self, server: &Server, now: Duration) -> Option<Result<Response, Failure>> {
        let exchange = self.exchange.as_mut()?;
        let result = exchange.advance(server, now);
        self.has_sent = !exchange.request.has_more();
        let result = result.transpose()?;
        let exchange = self.exchange.take()?;
        if let (Ok(response), Stage::Open(socket, _)) = (&result, exchange.stage)
            && !response.is_last
            && !exchange.request.has_more()
        {
            self.idle = Some((socket, now));
        }
        Some(result)
    }

    /// Ends the request and the connection.
    pub fn close(&mut self) {
        *self = Self::default();
    }

    pub fn deadline(&self) -> Option<Duration> {
        self.exchange.as_ref().map(|exchange| exchange.deadline)
    }

    /// Adds what the request waits for. They must be dropped before the next call.
    pub fn add_events(&self, events: &mut Vec<Pollable>) {
        let Some(exchange) = &self.exchange else { return };
        let (socket, transfer) = match &exchange.stage {
            Stage::Connecting(connecting) => return events.extend(connecting.pollables()),
            Stage::Open(socket, tunnel) => (socket, tunnel.as_ref().unwrap_or(&exchange.request)),
        };
        events.push(socket.readable());
        events.extend(socket.writable(transfer.has_more()));
    }
}

impl Exchange {
    fn advance(&mut self, server: &Server, now: Duration) -> Result<Option<Response>, Failure> {
        self.connect(server, now)?;
        let Stage::Open(socket, None) = &mut self.stage else {
            if now >= self.deadline {
                return Err(Failure::Unreachable("no connection within the timeout".into()));
            }
            return Ok(None);
        };
        let sent = self.request.sent;
        let result = self.request.advance(socket);
        if self.request.sent > sent {
            self.deadline = now + server.timeout;
        }
        match result {
            Err(Failure::Unreachable(_)) if self.is_reused && self.request.parser.received == 0 => {
                Err(Failure::Stale)
            }
            Ok(None) if now >= self.deadline => Err(Failure::TimedOut),
            result => result,
        }
    }

    /// Goes through the stages before the request, as far as that is possible now.
    fn connect(&mut self, server: &Server, now: Duration) -> Result<(), Failure> {
        if let Stage::Connecting(connecting) = &mut self.stage {
            let connected = connecting.advance().map_err(unreachable)?;
            if connecting.has_other_address() {
                // An address that stays silent must leave the next one its whole time.
                self.deadline = now + 2 * server.timeout;
            }
            let Some(mut socket) = connected.map(Socket::new) else { return Ok(()) };
            self.deadline = now + server.timeout;
            self.stage = match &server.proxy {
                Some(proxy) if server.url.is_secure => Stage::Open(socket, Some(tunnel(&server.url, proxy))),
                _ => {
                    secure(&mut socket, server)?;
                    Stage::Open(socket, None)
                }
            };
        }
        let Stage::Open(socket, tunnel) = &mut self.stage else { return Ok(()) };
        let Some(transfer) = tunnel else { return Ok(()) };
        let Some(Response { status, .. }) = transfer.advance(socket)? else { return Ok(()) };
        *tunnel = None;
        let refusal = format!("the proxy responds with status {status}");
        match status {
            200..300 => secure(socket, server),
            407 => Err(Failure::Refused(Cause::Settings, refusal)),
            400..500 => Err(Failure::Refused(Cause::Peer, refusal)),
            _ => Err(Failure::Unreachable(refusal)),
        }
    }
}

impl Transfer {
    fn has_more(&self) -> bool {
        self.sent < self.bytes.len()
    }

    /// Refuses a success that comes before the request is sent, since the server cannot have what it confirms.
    fn check(&self, response: Response) -> Result<Response, Failure> {
        if self.has_more() && (200..300).contains(&response.status) {
            return Err(unreachable("it confirms a request that it has not read"));
        }
        Ok(response)
    }

    fn advance(&mut self, socket: &mut Socket) -> Result<Option<Response>, Failure> {
        // A server may respond before it has read everything, and close the connection. So it is read first.
        loop {
            let bytes = match socket.read() {
                Ok(bytes) if bytes.is_empty() => break,
                Ok(bytes) => bytes,
                Err(ended) => {
                    let response = self.parser.closed().ok_or(ended)?;
                    return self.check(response).map(Some);
                }
            };
            if let Some(response) = self.parser.feed(&bytes).map_err(unreachable)? {
                return self.check(response).map(Some);
            }
        }
        match socket.write(self.bytes.get(self.sent..).unwrap_or_default()) {
            Ok(count) => self.sent += count,
            // The next read has the response or the connection's end.
            Err(Ended::Closed) if socket.readable().ready() => {}
            Err(ended) => return Err(ended.into()),
        }
        Ok(None)
    }
}

impl From<Ended> for Failure {
    fn from(ended: Ended) -> Self {
        match ended {
            Ended::Closed => Self::Unreachable("the connection was closed".into()),
            Ended::Tls(error) => Self::Refused(Cause::Peer, error.to_string()),
        }
    }
}

fn unreachable(error: impl ToString) -> Failure {
    Failure::Unreachable(error.to_string())
}

/// Begins TLS, if the URL asks for it.
fn secure(socket: &mut Socket, server: &Server) -> Result<(), Failure> {
    if server.url.is_secure {
        let session = match &server.verification {
            Verification::Host => server.tls.connect(&server.url.host),
            Verification::Name(name) => server.tls.connect(name),
            Verification::AnyName => server.tls.connect_to_any_name(&server.url.host),
        };
        // Nothing was sent yet, so only the output's own files can fail.
        socket.tls = Some(session.map_err(|error| Failure::Refused(Cause::Settings, error.to_string()))?);
    }
    Ok(())
}

fn tunnel(url: &Url, proxy: &Url) -> Transfer {
    let Url { host, port, .. } = url;
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let head = format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{}\r\n", proxy_login(proxy));
    Transfer { bytes: head.into(), sent: 0, parser: Parser::for_tunnel() }
}

fn proxy_login(proxy: &Url) -> String {
    proxy.authorization.as_ref().map(|login| format!("Proxy-Authorization: {login}\r\n")).unwrap_or_default()
}

fn encode(server: &Server, request: Request) -> Vec<u8> {
    let Request { method, target, headers, body } = request;
    let mut head = match &server.proxy {
        Some(proxy) if !server.url.is_secure => {
            format!("{method} {}{target} HTTP/1.1\r\n{}", server.url, proxy_login(proxy))
        }
        _ => format!("{method} {target} HTTP/1.1\r\n"),
    };
    for (name, value) in &headers {
        _ = write!(head, "{name}: {value}\r\n");
    }
    let has = |wanted: &str| headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(wanted));
    if !has("host") {
        _ = write!(head, "Host: {}\r\n", server.url.authority);
    }
    if let Some(login) = &server.url.authorization
        && !has("authorization")
    {
        _ = write!(head, "Authorization: {login}\r\n");
    }
    _ = write!(head, "Content-Length: {}\r\n\r\n", body.len());
    [head.as_bytes(), &body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_counts_before_the_request_is_sent() {
        for (sent, status, counts) in [(1, 200, false), (1, 413, true), (2, 200, true)] {
            let transfer = Transfer { bytes: vec![0; 2], sent, parser: Parser::default() };
            let response = Response { status, ..Response::default() };
            assert_eq!(transfer.check(response).is_ok(), counts, "{sent} {status}");
        }
    }
}
