//! A connection with its secure channel: it matches responses with requests, and renews the channel's token in time.
//!
//! A call may be cancelled at any `await`, after which the connection is still usable.

#[cfg(test)]
mod fuzz;

use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use opcua_types::{
    BinaryEncodable, ByteString, ChannelSecurityToken, CloseSecureChannelRequest, DateTime, MessageInfo,
    NodeId, OpenSecureChannelRequest, RequestHeader, SecurityTokenRequestType, StatusCode,
};

use super::channel::{self, Channel, HEADER_BYTES, Part, Security};
use super::reader::{Reader, context};
use super::{Error, Result, Server, Socket, policy};

/// The most bytes of a response, which the server is told.
pub(super) const MAX_MESSAGE_BYTES: usize = 1 << 20;
const MAX_CHUNK_BYTES: usize = 65_535;
/// The standard asks for 8,192 bytes, except with policies for small devices.
const MIN_CHUNK_BYTES: usize = 1024;
const MAX_REASON_BYTES: usize = 200;
const TOKEN_LIFETIME: Duration = Duration::from_hours(1);
/// A renewal costs operations with the private key, so a server cannot have them more often.
const MIN_RENEWAL_PAUSE: Duration = Duration::from_millis(500);
/// The ID of a response's encoding is that of its request plus this.
const RESPONSE_OFFSET: u32 = 3;

pub(super) struct Connection {
    socket: Rc<Socket>,
    channel: Channel,
    pub timeout: Duration,
    /// The token of the session, which all requests carry.
    pub authentication: NodeId,
    limits: Limits,
    last_request: u32,
    /// The requests whose responses are wanted, with those that have arrived.
    pending: HashMap<u32, Option<Result<Vec<u8>>>>,
    received: Vec<u8>,
    /// The chunks so far of a response.
    partial: Option<Part>,
    renewal: Renewal,
    /// The requests that wait for the new token. Some servers mix up their keys if one arrives during a renewal.
    held: Vec<Part>,
    /// Whether no request has used the newest token. Until one does, the server goes on with the expiring one.
    pub has_unused_token: bool,
}

/// What the server accepts in a request.
struct Limits {
    chunk_bytes: usize,
    message_bytes: usize,
    chunks: usize,
}

enum Renewal {
    Due(Instant),
    Sent { request: u32, nonce: Vec<u8>, deadline: Instant },
}

/// A request that was sent.
#[derive(Clone, Copy)]
pub struct Ticket {
    request: u32,
    response_type: u32,
}

impl Connection {
    /// Connects to the configured address, whichever the server advertises, and opens the channel.
    pub async fn open(socket: &Rc<Socket>, server: &Server, security: Option<Security>) -> Result<Self> {
        let deadline = Instant::now() + server.connect_timeout;
        socket.connect(&server.endpoint.host, server.endpoint.port, deadline).await?;
        let mut connection = Self {
            socket: socket.clone(),
            channel: Channel::new(security),
            timeout: server.connect_timeout.max(server.request_timeout),
            authentication: NodeId::null(),
            limits: Limits { chunk_bytes: MIN_CHUNK_BYTES, message_bytes: 0, chunks: 0 },
            last_request: 0,
            pending: HashMap::new(),
            received: Vec::new(),
            partial: None,
            renewal: Renewal::Due(Instant::now()),
            held: Vec::new(),
            has_unused_token: false,
        };
        connection.greet(&server.endpoint.url, deadline).await?;
        while !connection.channel.is_open() {
            connection.advance(Instant::now() + connection.timeout).await?;
        }
        Ok(connection)
    }

    pub fn security(&self) -> Option<&Security> {
        self.channel.security()
    }

    async fn greet(&mut self, url: &str, deadline: Instant) -> Result<()> {
        // The version, the two buffers, and the limits of a response in bytes and in chunks.
        let numbers = [0, MAX_CHUNK_BYTES, MAX_CHUNK_BYTES, MAX_MESSAGE_BYTES, 0];
        let mut hello: Vec<u8> = numbers.iter().flat_map(|number| (*number as u32).to_le_bytes()).collect();
        channel::put_bytes(&mut hello, Some(url.as_bytes()));
        self.socket.send(&[channel::header(*b"HELF", HEADER_BYTES + hello.len()), hello].concat())?;
        let chunk = loop {
            if let Some(chunk) = take_chunk(&mut self.received)? {
                break chunk;
            }
            if Instant::now() >= deadline {
                return Err(Error::Timeout);
            }
            self.fill(deadline).await?;
        };
        if !chunk.starts_with(b"ACKF") {
            return Err(Error::malformed("the greeting is not acknowledged"));
        }
        let mut reader = Reader::new(chunk.get(HEADER_BYTES..).unwrap_or_default());
        let _version: u32 = reader.get()?;
        let chunk_bytes = reader.get::<u32>()? as usize;
        let _send_buffer: u32 = reader.get()?;
        let mut limit =
            || reader.get::<u32>().map(|limit| if limit == 0 { usize::MAX } else { limit as usize });
        self.limits = Limits {
            chunk_bytes: chunk_bytes.clamp(MIN_CHUNK_BYTES, MAX_CHUNK_BYTES),
            message_bytes: limit()?,
            chunks: limit()?,
        };
        Ok(())
    }

    /// The header of the next request.
    pub fn header(&mut self) -> RequestHeader {
        self.last_request = self.last_request.checked_add(1).unwrap_or(1);
        RequestHeader {
            authentication_token: self.authentication.clone(),
            timestamp: DateTime::now(),
            request_handle: self.last_request,
            timeout_hint: self.timeout.as_millis().try_into().unwrap_or(u32::MAX),
            ..RequestHeader::default()
        }
    }

    /// Sends a request that has the latest [`Connection::header`].
    pub fn send(&mut self, request: &(impl BinaryEncodable + MessageInfo)) -> Result<Ticket> {
        self.send_encoded(encode(request)?)?;
        Ok(Ticket { request: self.last_request, response_type: request.type_id() as u32 + RESPONSE_OFFSET })
    }

    fn send_encoded(&mut self, body: Vec<u8>) -> Result<()> {
        let Limits { chunk_bytes, message_bytes, chunks } = self.limits;
        if body.len() > message_bytes || body.len().div_ceil(channel::body_bytes(chunk_bytes)) > chunks {
            return Err(Error::Service(StatusCode::BadRequestTooLarge));
        }
        self.pending.insert(self.last_request, None);
        self.held.push(Part { request: self.last_request, body });
        if matches!(self.renewal, Renewal::Sent { .. }) { Ok(()) } else { self.send_held() }
    }

    fn send_held(&mut self) -> Result<()> {
        for Part { request, body } in std::mem::take(&mut self.held) {
            // One that has timed out meanwhile must not take effect late.
            if self.pending.contains_key(&request) {
                self.socket
                    .send(&self.channel.seal(*b"MSG", request, &body, self.limits.chunk_bytes)?.concat())?;
                self.has_unused_token = false;
            }
        }
        Ok(())
    }

    /// Waits for a response, and returns what follows its header.
    pub async fn response(&mut self, ticket: Ticket) -> Result<Vec<u8>> {
        let deadline = Instant::now() + self.timeout;
        loop {
            self.advance(deadline).await?;
            if let Some(response) = self.take(ticket) {
                return response;
            }
            if Instant::now() >= deadline {
                self.pending.remove(&ticket.request);
                return Err(Error::Timeout);
            }
        }
    }

    /// What follows the header of a response, if that has arrived.
    pub fn take(&mut self, ticket: Ticket) -> Option<Result<Vec<u8>>> {
        let response = self.pending.get_mut(&ticket.request)?.take()?;
        self.pending.remove(&ticket.request);
        Some(response.and_then(|body| strip_header(body, ticket.response_type)))
    }

    /// Waits for one turn of the loop, and handles what has arrived.
    pub async fn advance(&mut self, deadline: Instant) -> Result<()> {
        if matches!(self.renewal, Renewal::Due(at) if Instant::now() >= at) {
            self.request_token()?;
        }
        let (Renewal::Due(renewal) | Renewal::Sent { deadline: renewal, .. }) = self.renewal;
        self.fill(deadline.min(renewal)).await?;
        while let Some(chunk) = take_chunk(&mut self.received)? {
            self.handle(chunk)?;
        }
        if matches!(self.renewal, Renewal::Sent { deadline, .. } if Instant::now() >= deadline) {
            return Err(Error::Disconnected("the server has not issued a security token in time".into()));
        }
        Ok(())
    }

    async fn fill(&mut self, deadline: Instant) -> Result<()> {
        self.socket.pause(deadline).await;
        self.received.extend(self.socket.receive()?);
        Ok(())
    }

    fn handle(&mut self, chunk: Vec<u8>) -> Result<()> {
        let finality = match chunk.as_slice() {
            [b'O', b'P', b'N', b'F', ..] => return self.accept_token(&chunk),
            [b'M', b'S', b'G', finality @ (b'C' | b'F' | b'A'), ..] => *finality,
            _ => return Err(Error::malformed("a chunk has an unexpected type")),
        };
        let part = self.channel.unseal(chunk)?;
        let mut message = self.partial.take().unwrap_or(Part { request: part.request, body: Vec::new() });
        if message.request != part.request {
            return Err(Error::malformed("the chunks of two responses are mixed"));
        }
        if message.body.len() + part.body.len() > MAX_MESSAGE_BYTES {
            return Err(Error::Oversized);
        }
        message.body.extend(&part.body);
        let response = match finality {
            b'C' => {
                self.partial = Some(message);
                return Ok(());
            }
            b'A' => Err(Error::Service(Reader::new(&part.body).get()?)),
            _ => Ok(message.body),
        };
        // A response that came too late has no entry.
        if let Some(entry) = self.pending.get_mut(&part.request) {
            *entry = Some(response);
        }
        Ok(())
    }

    fn request_token(&mut self) -> Result<()> {
        let nonce = policy::random(self.security().map_or(0, |security| security.policy.nonce_bytes()))?;
        let request = OpenSecureChannelRequest {
            request_header: RequestHeader { authentication_token: NodeId::null(), ..self.header() },
            client_protocol_version: 0,
            request_type: if self.channel.is_open() {
                SecurityTokenRequestType::Renew
            } else {
                SecurityTokenRequestType::Issue
            },
            security_mode: self.channel.mode(),
            client_nonce: ByteString::from(&nonce),
            requested_lifetime: TOKEN_LIFETIME.as_millis() as u32,
        };
        self.socket.send(&self.channel.seal_opening(self.last_request, &encode(&request)?)?)?;
        self.renewal =
            Renewal::Sent { request: self.last_request, nonce, deadline: Instant::now() + self.timeout };
        Ok(())
    }

    fn accept_token(&mut self, chunk: &[u8]) -> Result<()> {
        let Renewal::Sent { request, nonce, .. } = &self.renewal else {
            return Err(Error::malformed("a security token was not requested"));
        };
        let part = self.channel.unseal_opening(chunk)?;
        if part.request != *request {
            return Err(Error::malformed("a security token belongs to another request"));
        }
        let response_type = opcua_types::ObjectId::OpenSecureChannelResponse_Encoding_DefaultBinary as u32;
        let body = strip_header(part.body, response_type).map_err(|error| match error {
            Error::Service(status) => Error::Ended(status, String::new()),
            other => other,
        })?;
        let mut reader = Reader::new(&body);
        let _version: u32 = reader.get()?;
        let token: ChannelSecurityToken = reader.get()?;
        self.channel.add_token(token.channel_id, token.token_id, nonce, reader.bytes()?)?;
        let lifetime = match token.revised_lifetime {
            0 => TOKEN_LIFETIME,
            milliseconds => Duration::from_millis(milliseconds.into()),
        };
        // The lifetime counts from now, since the server's clock may be wrong.
        self.renewal = Renewal::Due(Instant::now() + (lifetime * 3 / 4).max(MIN_RENEWAL_PAUSE));
        log::debug!("the channel {} has the token {}", token.channel_id, token.token_id);
        self.has_unused_token = true;
        self.send_held()
    }
}

impl Drop for Connection {
    /// Tells the server that the channel ends. It does not respond to that, and also notices the connection's end.
    fn drop(&mut self) {
        let request = CloseSecureChannelRequest { request_header: self.header() };
        let chunks = encode(&request)
            .and_then(|body| self.channel.seal(*b"CLO", self.last_request, &body, self.limits.chunk_bytes));
        if let Ok(chunks) = chunks {
            _ = self.socket.send(&chunks.concat());
        }
        self.socket.close();
    }
}

fn encode(request: &(impl BinaryEncodable + MessageInfo)) -> Result<Vec<u8>> {
    let context = context();
    let mut body = NodeId::new(0, request.type_id() as u32).encode_to_vec(&context);
    request.encode(&mut body, &context).map_err(|error| Error::Service(error.status()))?;
    Ok(body)
}

/// Removes the first chunk from these bytes, if it is complete. The server's message of an error is an error.
fn take_chunk(received: &mut Vec<u8>) -> Result<Option<Vec<u8>>> {
    let Some(([kind @ .., _], rest)) = received.split_first_chunk::<4>() else { return Ok(None) };
    if ![b"ACK", b"ERR", b"OPN", b"MSG"].contains(&kind) {
        return Err(Error::malformed("it is not OPC UA"));
    }
    let Some(size) = rest.first_chunk().map(|size| u32::from_le_bytes(*size) as usize) else {
        return Ok(None);
    };
    // Some servers round the agreed size up to 64 KiB.
    if size > MAX_CHUNK_BYTES + 1 {
        return Err(Error::Oversized);
    }
    if size < HEADER_BYTES {
        return Err(Error::malformed("a chunk is shorter than its header"));
    }
    if received.len() < size {
        return Ok(None);
    }
    let chunk: Vec<u8> = received.drain(..size).collect();
    if chunk.starts_with(b"ERR") {
        let mut reader = Reader::new(chunk.get(HEADER_BYTES..).unwrap_or_default());
        return Err(Error::Ended(reader.get()?, reader.text(MAX_REASON_BYTES).unwrap_or_default()));
    }
    Ok(Some(chunk))
}

fn strip_header(mut body: Vec<u8>, response_type: u32) -> Result<Vec<u8>> {
    let mut reader = Reader::new(&body);
    let kind: NodeId = reader.get()?;
    let status = reader.response_header()?;
    if status.is_bad() {
        return Err(Error::Service(status));
    }
    if kind != NodeId::new(0, response_type) {
        return Err(Error::malformed("it is that of another service"));
    }
    let header_bytes = body.len() - reader.rest().len();
    body.drain(..header_bytes);
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_taken_once_they_are_complete_and_refused_by_their_header() {
        let mut received = b"MSGF\x0a\0\0\0a".to_vec();
        assert_eq!(take_chunk(&mut received), Ok(None));
        received.extend(b"bMS");
        assert_eq!(take_chunk(&mut received), Ok(Some(b"MSGF\x0a\0\0\0ab".to_vec())));
        assert_eq!(received, b"MS");
        for (bytes, error) in [
            (&b"HTTP/1.1 400"[..], Error::malformed("it is not OPC UA")),
            (b"MSGF\0\0\0\0", Error::malformed("a chunk is shorter than its header")),
            (b"MSGF\xff\xff\xff\xff", Error::Oversized),
            (
                b"ERRF\x12\0\0\0\0\0\x13\x80\x02\0\0\0no",
                Error::Ended(StatusCode::BadSecurityChecksFailed, "no".into()),
            ),
        ] {
            assert_eq!(take_chunk(&mut bytes.to_vec()), Err(error));
        }
    }
}
