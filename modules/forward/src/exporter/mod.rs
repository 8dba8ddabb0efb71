//! `outputs.prometheus_client`: serves the newest values, with one request on each connection.

mod samples;

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use sampan_guest::net::{Pollable, TlsAcceptor};
use sampan_guest::problems::{Cause, Problem};
use sampan_http::{Limits, Request, Response, Server};

use self::samples::Samples;
use crate::config;
use crate::reading::Reading;

const LIMITS: Limits = Limits::for_scrapes(16);
/// For how long a lack of room stays a problem.
const FULL_SHOWN: Duration = Duration::from_mins(5);

pub struct Exporter {
    config: config::Exporter,
    samples: Samples,
    server: Server,
    /// Why it does not listen.
    error: Option<String>,
    full_at: Option<Duration>,
}

impl Exporter {
    /// It listens from the first [`Exporter::maintain`] on.
    pub fn new(config: config::Exporter) -> Self {
        Self {
            config,
            samples: Samples::default(),
            server: Server::new(Vec::new(), LIMITS),
            error: None,
            full_at: None,
        }
    }

    pub fn add(&mut self, reading: &Reading, now: Duration) {
        if !self.samples.add(reading, &self.config, now) {
            self.full_at = Some(now);
        }
    }

    /// Opens the listener if it is not open, and frees what has expired.
    pub fn maintain(&mut self, now: Duration) {
        self.samples.expire(&self.config, now);
        if self.server.listeners.is_empty() {
            let error = self.listen().err().map(|error| error.to_string());
            if let Some(error) = error.as_ref().filter(|error| self.error.as_ref() != Some(error)) {
                log::error!("failed to listen on port {}: {error}", self.config.port);
            }
            self.error = error;
        }
    }

    fn listen(&mut self) -> io::Result<()> {
        self.server.tls = self.config.tls.clone().map(TlsAcceptor::new).transpose()?;
        self.server.listeners = sampan_http::listen(self.config.address, self.config.port)?;
        Ok(())
    }

    /// Accepts clients, and goes on with their requests.
    pub fn turn(&mut self, now: Duration) {
        for (connection, request) in self.server.receive(now) {
            let status = status(&request, connection.peer, &self.config);
            let response = self.response(status, now);
            self.server.respond(connection, response, now);
        }
        self.server.send(now);
    }

    fn response(&mut self, status: u16, now: Duration) -> Response {
        let mut response = Response::plain(status);
        if status == 200 {
            // The memory is needed before the size of the response is known.
            self.server.make_room(LIMITS.buffer_bytes / 2);
            self.samples.expire(&self.config, now);
            response = Response::metrics(self.samples.render(&self.config));
        } else if status == 401 {
            response.headers.push(("www-authenticate".into(), "Basic realm=\"prometheus\"".into()));
        }
        response.headers.extend_from_slice(&self.config.headers);
        response
    }

    /// Adds what the exporter waits for. They must be dropped before the next call.
    pub fn add_events(&self, events: &mut Vec<Pollable>) {
        events.extend(self.server.events());
    }

    pub fn add_problems(&self, now: Duration, problems: &mut Vec<Problem>) {
        let port = self.config.port;
        if let Some(error) = &self.error {
            let message = format!(
                "outputs.prometheus_client cannot listen on port {port}: {error}; check listen, tls_cert and tls_key"
            );
            problems.push(Problem::new("ListenerFailed", Cause::Settings, message));
        }
        if self.full_at.is_some_and(|time| now < time + FULL_SHOWN) {
            let message = format!(
                "outputs.prometheus_client on port {port} has no room for more series; \
                 select fewer with namepass or fieldinclude, or set string_as_label = false"
            );
            problems.push(Problem::new("MessagesDropped", Cause::Other, message));
        }
    }
}

/// The status of the response to a request.
fn status(request: &Request, peer: IpAddr, config: &config::Exporter) -> u16 {
    if !config.ranges.is_empty() && !config.ranges.iter().any(|range| range.contains(peer)) {
        return 403;
    }
    if let Some(expected) = &config.authorization {
        let given = request.headers.iter().find(|(name, _)| name == "authorization");
        if !given.is_some_and(|(_, given)| is_same_secret(given.as_bytes(), expected.as_bytes())) {
            return 401;
        }
    }
    match request.method.as_str() {
        _ if request.path() != config.path => 404,
        "GET" | "HEAD" => 200,
        _ => 405,
    }
}

/// Compares in a time that does not tell how many bytes are right.
fn is_same_secret(given: &[u8], expected: &[u8]) -> bool {
    let differences =
        given.iter().zip(expected).fold(0, |all, (left, right)| std::hint::black_box(all | (left ^ right)));
    differences == 0 && given.len() == expected.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrape_needs_the_address_the_login_and_the_path() {
        let text = "[[outputs.prometheus_client]]\nbasic_username = 'a'\nbasic_password = 'b'\nip_range = ['10.0.0.0/8']";
        let config = config::tests::config(text).unwrap().exporters.remove(0);
        for (network, method, target, login, expected) in [
            (10, "GET", "/metrics?x", Some("Basic YTpi"), 200),
            (11, "GET", "/metrics", Some("Basic YTpi"), 403),
            (10, "GET", "/metrics", Some("Basic YT"), 401),
            (10, "GET", "/metrics", None, 401),
            (10, "GET", "/", Some("Basic YTpi"), 404),
            (10, "POST", "/metrics", Some("Basic YTpi"), 405),
        ] {
            let headers = Vec::from_iter(login.map(|login| ("authorization".into(), login.into())));
            let request = Request {
                method: method.into(),
                host: "a".into(),
                target: target.into(),
                headers,
                body: Vec::new(),
            };
            assert_eq!(status(&request, [network, 0, 0, 1].into(), &config), expected, "{request:?}");
        }
    }
}
