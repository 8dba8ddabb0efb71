//! Serves the metrics over HTTP. A round of the loop without a scrape only waits for the pollables that are kept here.

use std::time::Duration;

use sampan_guest::net::{Listener, Pollable};
use sampan_http::{Limits, Response, Server};

use crate::broker::Broker;

const MAX_SCRAPES: usize = 4;

pub struct Scrapes {
    /// They are the first field, because they must be dropped before the server's sockets.
    pub events: Vec<Pollable>,
    server: Server,
}

impl Scrapes {
    pub fn new(listeners: Vec<Listener>) -> Self {
        let server = Server::new(listeners, Limits::for_scrapes(MAX_SCRAPES));
        Self { events: server.events(), server }
    }

    /// Reads and writes what it can, and ends the connections whose time is over.
    pub fn turn(&mut self, broker: &Broker, now: Duration) {
        self.events.clear();
        for (connection, request) in self.server.receive(now) {
            let response = match (request.method.as_str(), request.path()) {
                ("GET" | "HEAD", "/metrics") => Response::metrics(broker.metrics()),
                _ => Response { body: b"try /metrics\n".into(), ..Response::plain(404) },
            };
            self.server.respond(connection, response, now);
        }
        self.server.send(now);
        self.events = self.server.events();
    }
}
