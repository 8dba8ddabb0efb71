//! A request that the script serves, as a channel.

use sampan_guest::net::Pollable;
use sampan_http::Exchange;

use super::{Io, PEER_TIMEOUT, Progress, Slot, Transport, piece, unsupported};
use crate::deadline::Deadline;
use crate::engine::Plain;

impl Transport for Exchange {
    fn start(&mut self, io: Io) -> Result<Option<Deadline>, String> {
        match io {
            Io::Watch => return Ok(None),
            Io::Read { .. } => {}
            Io::Write(Plain::Bytes(bytes)) => self.write(&bytes)?,
            _ => return unsupported(),
        }
        Ok(Some(Deadline::after(PEER_TIMEOUT)))
    }

    fn advance(&mut self, slot: Slot) -> Progress {
        // Whatever the script does, the client may wait for the response's head, or for `100 Continue`.
        let is_flushed = self.unsent() == 0 || self.flush()?;
        Ok(match slot {
            Slot::Open => self.check().map(|()| None)?,
            Slot::Read => self.read()?.map(piece),
            Slot::Write => is_flushed.then(Vec::new),
        })
    }

    fn add_events(&self, slot: Slot, events: &mut Vec<Pollable>) {
        match slot {
            Slot::Open => {}
            Slot::Read => events.push(self.socket().readable()),
            Slot::Write => events.extend(self.socket().writable(true)),
        }
    }

    fn unsent(&self) -> usize {
        Self::unsent(self)
    }
}
