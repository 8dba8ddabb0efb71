//! Relays simple HTTP/1.1 requests as bytes, in the client's task: that saves building hyper's messages on both sides,
//! and waking a task for the backend's connection.
//!
//! At the first request that is not [`Simple`], or that needs more than forwarding to a socket, hyper gets the
//! connection with all unread bytes, and keeps it. Both ways give a backend and a client the same messages.

mod framing;
mod peer;
mod request;
mod response;
#[cfg(test)]
mod tests;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::SystemTime;

use sampan_http::BoxedStream;
use sampan_resources::InFlight;
use sampan_util::error::chain;
use sampan_util::task::when_woken;
use tokio::io::AsyncWriteExt as _;
use tokio::time::Instant;

use super::Inner;
use super::dial::{Failure, Way};
use super::headers::{self, Client};
use super::pool::Target;
use super::respond::Logged;
use super::routes::{Backend, Route, Routes};
use super::serve::HEAD;
use super::settings::BackendProtocol;
use crate::service::{Candidates, ServicePort, Via};
use framing::Invalid;
pub(super) use peer::Peer;
use peer::{SMALL, Timer};
use request::{Forwarded, NotSimple, Simple};
use response::{Asked, Head};

/// A request that was written for a backend.
struct Planned<'a> {
    route: &'a Route,
    port: Arc<ServicePort>,
    endpoints: std::iter::Peekable<Candidates>,
    asked: Asked,
    is_idempotent: bool,
    logged: Option<Logged>,
    /// How many bytes the client has sent after it.
    left: usize,
    _in_flight: InFlight,
}

/// A client's connection.
struct Relay<'a> {
    by: &'a Inner,
    client: &'a Client,
    peer: Peer,
    /// The request for the backend.
    request: Vec<u8>,
    /// The next part of the response for the client.
    response: Vec<u8>,
    forwarded: Forwarded,
    timer: Timer,
}

impl Inner {
    /// Serves a connection as far as its requests are simple. Returns it if hyper has to go on.
    pub(super) async fn relay(
        &self,
        stream: BoxedStream,
        client: &Client,
    ) -> io::Result<Option<BoxedStream>> {
        let (peer, mut deadline) = (Peer::new(stream), Instant::now() + HEAD);
        let timer = Timer::new(deadline);
        let mut relay = Relay {
            by: self,
            client,
            peer,
            request: Vec::new(),
            response: Vec::new(),
            forwarded: Forwarded::default(),
            timer,
        };
        let stopping = pin!(self.stopping.cancelled());
        let mut stopping = when_woken(stopping);
        loop {
            if !relay.peer.input.is_empty() {
                let routes = Arc::clone(&self.certificates.routes.read());
                match relay.plan(&routes) {
                    Ok(planned) => {
                        if !relay.exchange(planned).await? {
                            break;
                        }
                        deadline = Instant::now() + HEAD;
                        continue;
                    }
                    Err(NotSimple::Other) => {
                        return Ok(Some(sampan_http::with_unread(relay.peer.input, relay.peer.stream)));
                    }
                    Err(NotSimple::Partial) => {}
                }
            }
            tokio::select! {
                biased;
                more = relay.peer.read_head(request::LONGEST_HEAD) => if !more? { break },
                () = &mut stopping => break,
                () = relay.timer.until(deadline) => break,
            }
        }
        relay.peer.stream.shutdown().await.map(|()| None)
    }
}

impl Relay<'_> {
    /// Writes the client's next request for its backend.
    fn plan<'r>(&mut self, routes: &'r Routes) -> Result<Planned<'r>, NotSimple> {
        let (by, client, mut room) = (self.by, self.client, request::room());
        let request = Simple::parse(&self.peer.input, &mut room)?;
        let (host, path) = (headers::bare(request.host), request.path());
        let route = routes.find(&host, path).ok_or(NotSimple::Other)?;
        let (settings, proxy) = (&*route.settings, &by.dialler.proxy);
        let Backend::Service(service, port) = &route.backend else { return Err(NotSimple::Other) };
        let port = proxy.backend(service, port).ok_or(NotSimple::Other)?;
        if routes.gateways.has_host(&host, client.tls)
            || by.judge((path, request.target), &host, routes, route, client).is_some()
            || settings.largest_body.is_some_and(|most| request.body.len() as u64 > most)
            || !matches!(settings.speaks, BackendProtocol::Http | BackendProtocol::Https)
            || port.speaks_http2
        {
            return Err(NotSimple::Other);
        }
        self.request.clear();
        let (rewritten, forwarded) = (route.rewritten(path), self.forwarded.lines(client, request.host));
        request
            .write(&mut self.request, forwarded, settings.host.as_deref(), rewritten.as_deref())
            .ok_or(NotSimple::Other)?;
        let mut endpoints = port.choose(Via::Shortcut, client.address, std::time::Instant::now()).peekable();
        if proxy.handler(endpoints.peek().ok_or(NotSimple::Other)?).is_some() {
            port.give_turn_back();
            return Err(NotSimple::Other);
        }
        let descriptors = proxy.take_connection(&port.name).ok_or(NotSimple::Other)?;
        Ok(Planned {
            _in_flight: client.connection.begin_charged_to(descriptors),
            route,
            port,
            endpoints,
            asked: Asked { is_head: request.method == "HEAD", is_last: request.is_last },
            is_idempotent: request.is_idempotent(),
            logged: settings.logged.then(|| Logged::new(host, request.method, request.target)),
            left: self.peer.input.len() - request.length,
        })
    }

    /// Sends the request and relays its response. Returns whether the client's connection goes on.
    async fn exchange(&mut self, mut planned: Planned<'_>) -> io::Result<bool> {
        self.peer.keep_last(planned.left);
        self.response.clear();
        let deadline = Instant::now() + planned.route.settings.read;
        let Self { by, client, peer, request, response, timer, .. } = self;
        let answered = tokio::select! {
            biased;
            answered = by.first_response(client, &mut planned, request, response) => answered,
            () = peer.closed() => return Ok(false),
            () = timer.until(deadline) => Err(Failure::TimedOut),
        };
        let (route, asked) = (planned.route, planned.asked);
        let status = answered.as_ref().map_or_else(Failure::status, |(head, ..)| head.status);
        by.note(route, client, status, planned.logged);
        match answered {
            Ok((head, mut backend, target)) => {
                let is_kept = head.is_kept;
                self.pass_body(head, &mut backend).await?;
                if is_kept {
                    backend.input.shrink_to(SMALL);
                    self.by.dialler.pool.give_peer(target, backend);
                }
            }
            Err(failure) => {
                let (ingress, service) = (&route.ingress, &planned.port.name);
                tracing::debug!(%ingress, %service, error = %chain(&failure), "a request failed");
                response.clear();
                response::write_own(response, status, asked, SystemTime::now);
                peer.write(response).await?;
            }
        }
        self.response.clear();
        self.request.clear();
        for buffer in [&mut self.peer.input, &mut self.request, &mut self.response] {
            buffer.shrink_to(SMALL);
        }
        Ok(!asked.is_last)
    }

    /// Sends the response's head, which is written already, and its body as it comes.
    async fn pass_body(&mut self, Head { mut framing, .. }: Head, backend: &mut Peer) -> io::Result<()> {
        loop {
            let mut rest = backend.input.as_slice();
            let passed = framing.pass(&mut rest, &mut self.response);
            backend.keep_last(rest.len());
            self.peer.write(&self.response).await?;
            passed?;
            if framing.is_complete() {
                return Ok(());
            }
            self.response.clear();
            tokio::select! {
                biased;
                more = backend.read() => if !more? { framing.end(&mut self.response)? },
                () = self.peer.closed() => return Err(io::ErrorKind::ConnectionAborted.into()),
            }
        }
    }
}

impl Inner {
    /// Sends `request` to the first endpoint that can be reached, and appends the head for the client to `out`.
    async fn first_response(
        &self,
        client: &Client,
        planned: &mut Planned<'_>,
        request: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(Head, Peer, Target), Failure> {
        let (settings, mut failed) = (&*planned.route.settings, None);
        let speaks = settings.speaks;
        let way = Way { port: &planned.port, client: client.address, settings, speaks, is_upgrade: false };
        for endpoint in &mut planned.endpoints {
            let target = Target::new(&endpoint.place, endpoint.address, speaks);
            if let Some(mut backend) = self.dialler.pool.take_peer(&target) {
                match self.send(&mut backend, request, out, &mut planned.asked).await {
                    Ok(head) => return Ok((head, backend, target)),
                    // The endpoint may have closed the idle connection in this very moment.
                    Err(_) if planned.is_idempotent && backend.input.is_empty() => {}
                    Err(error) => return Err(Failure::Broken(error.into())),
                }
            }
            // Boxed, so that requests on idle connections do not carry the state of a TLS handshake.
            match Box::pin(self.dialler.open(&way, &endpoint)).await.map(Peer::new) {
                Ok(mut backend) => {
                    let head = self.send(&mut backend, request, out, &mut planned.asked).await;
                    return Ok((head.map_err(|error| Failure::Broken(error.into()))?, backend, target));
                }
                Err(error) => failed = Some(error),
            }
        }
        Err(Failure::of_last(failed))
    }

    /// After an error, the backend's input is empty only if it has sent nothing of a final response.
    async fn send(
        &self,
        backend: &mut Peer,
        request: &[u8],
        out: &mut Vec<u8>,
        asked: &mut Asked,
    ) -> io::Result<Head> {
        backend.write(request).await?;
        while backend.read_head(response::LONGEST_HEAD).await? {
            asked.is_last |= self.stopping.is_cancelled();
            let mut rest = backend.input.as_slice();
            let head = response::pass_head(&mut rest, out, *asked, SystemTime::now)?;
            backend.keep_last(rest.len());
            if let Some(head) = head {
                return Ok(head);
            }
        }
        Err(Invalid.into())
    }
}

/// Appends a header's line, with the name in lower case.
fn write_header(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    let start = out.len();
    out.extend_from_slice(name.as_bytes());
    out.split_at_mut(start).1.make_ascii_lowercase();
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// The value of `Content-Length`: nothing but digits.
fn content_length(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}
