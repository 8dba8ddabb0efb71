//! The requests that the script serves. A request stays with the server, unless its body or its response is streamed, or the script
//! wants to know when its client leaves. It is then a channel until its response has ended.

use std::time::Duration;

use log::error;
use sampan_http::{ConnectionId, Exchange, Request, Response, Server};

use super::{App, Call};
use crate::channels::{Io, Key};
use crate::deadline::running_time;
use crate::engine::{Arguments, CallId, Limits, Operation, Plain};
use crate::trace;

const HEAP_BYTES_PER_CONNECTION: usize = 64 << 10;

/// A server for the script's handler, which does not listen yet.
pub(super) fn server(limits: &Limits) -> Server {
    let limits = sampan_http::Limits {
        connections: (limits.heap_bytes / HEAP_BYTES_PER_CONNECTION).clamp(8, 1024),
        patience: Duration::from_secs(1),
        body_bytes: limits.unstreamed_bytes(),
        buffer_bytes: 2 * limits.body_bytes(),
        keeps_alive: true,
        streams: true,
    };
    Server::new(Vec::new(), limits)
}

/// A response as the script gives it.
struct Reply {
    status: u16,
    headers: Vec<(String, String)>,
    /// `None` if it is written to the request's channel.
    body: Option<Vec<u8>>,
}

impl App {
    pub(super) fn start_requests(&mut self) {
        let Some(server) = &mut self.server else { return };
        for (connection, request) in server.receive(running_time()) {
            let Some(server) = &mut self.server else { return };
            let is_streamed = server.is_streamed(connection);
            let is_served = self.exports.has_http && self.versions.working().is_some();
            let version = match &self.versions.current {
                Some(version) if is_served => version,
                _ => {
                    server.respond(connection, Response::plain(503), running_time());
                    continue;
                }
            };
            // The query may contain secrets.
            let line = format!("{} {}", request.method, request.path());
            let id = CallId(self.last_call + 1);
            let channel = Key::of_request(version.id, id);
            let is_probe = is_probe(&request);
            if !is_probe {
                trace::begin(id, &request);
            }
            let call = Call::Request { channel, connection, line, is_probe };
            let Request { method, host, target, headers, body } = request;
            // As one text, the headers cost nothing unless the script looks at them.
            let headers = headers.iter().flat_map(|(name, value)| [name, "\n", value, "\n"]).collect();
            let body = match body.is_empty() {
                _ if is_streamed => Plain::Undefined,
                true => Plain::Null,
                false => Plain::Bytes(body),
            };
            let url = format!("http://{host}{target}");
            let number = Plain::Number(channel.1 as f64);
            self.call(
                call,
                "http",
                vec![Plain::Text(method), Plain::Text(url), Plain::Text(headers), body, number],
            );
        }
    }

    pub(super) fn start_io(&mut self, key: Key, operation: Operation, io: Io) {
        if let Some(Call::Request { connection, .. }) = key.request().and_then(|call| self.calls.get(&call)) {
            self.detach(key, *connection);
        }
        if let Io::Fetch(_) = io {
            let version = self.versions.all().find(|version| version.id == key.0);
            trace::enter(version.and_then(|version| version.script.owner(operation)));
        }
        match (io, self.channels.exchange(key)) {
            (Io::End(_), Some(exchange)) => {
                let result = if exchange.is_short() {
                    Err("the body is shorter than its content-length".into())
                } else {
                    Ok(Vec::new())
                };
                self.attach(key);
                self.channels.complete(key, operation, result);
            }
            (io, _) => self.channels.start(key, operation, io),
        }
    }

    /// Makes a request a channel, unless it is one. `None` if it has ended, or there are too many.
    fn detach(&mut self, key: Key, connection: ConnectionId) -> Option<&mut Exchange> {
        if !self.channels.is_full()
            && let Some(exchange) = self.server.as_mut()?.detach(connection)
        {
            self.channels.add_exchange(key, exchange);
        }
        self.channels.exchange(key)
    }

    /// Returns a request to the server, if it is a channel.
    fn attach(&mut self, key: Key) {
        if let (Some(exchange), Some(server)) = (self.channels.take_exchange(key), &mut self.server) {
            server.attach(exchange, running_time());
        }
    }

    /// Sends or begins the response for the result of a call, and returns its status.
    pub(super) fn respond(
        &mut self,
        key: Key,
        connection: ConnectionId,
        line: &str,
        result: Result<Vec<Plain>, String>,
    ) -> u16 {
        let is_full = self.channels.is_full();
        let response = match result.and_then(read_reply) {
            Ok(Reply { status, headers, body: Some(body) }) => Response { status, headers, body },
            Ok(Reply { status, headers, body: None }) => match self.detach(key, connection) {
                Some(exchange) => {
                    exchange.begin(status, &headers);
                    if status == 101 {
                        self.channels.upgrade(key);
                    }
                    return status;
                }
                None if is_full => {
                    error!(target: "js", "there is no room to stream the response for {line}: raise resources.limits.memory");
                    Response::plain(503)
                }
                // The client has left.
                None => return status,
            },
            Err(why) => {
                error!(target: "js", "the handler for {line} failed: {why}");
                Response::plain(500)
            }
        };
        let status = response.status;
        self.attach(key);
        if let Some(server) = &mut self.server {
            server.respond(connection, response, running_time());
        }
        status
    }
}

fn is_probe(request: &Request) -> bool {
    request.headers.iter().any(|(name, value)| name == "user-agent" && value.starts_with("kube-probe"))
}

fn read_reply(values: Vec<Plain>) -> Result<Reply, String> {
    let mut values = Arguments(values.into_iter());
    let status = u16::try_from(values.integer()?).ok().filter(|status| matches!(status, 101 | 200..600));
    Ok(Reply {
        status: status.ok_or("invalid status")?,
        headers: values.pairs()?,
        body: values.optional(Arguments::bytes)?,
    })
}
