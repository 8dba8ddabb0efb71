//! Detects two machines with one identity, which exist if someone has copied a data directory. Each machine keeps a
//! connection open, and each new connection replaces the other machine's, so that the two connect in turn, from two
//! addresses. A single machine never does this: all its connections come from one socket, or from its new address
//! after it has moved.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How many connections are compared: enough for each of two machines to have reconnected once.
const TURNS: usize = 4;
/// The time within which these connections must have been opened.
const WITHIN: Duration = Duration::from_secs(600);

/// The addresses from which each node has connected recently.
#[derive(Default)]
pub(crate) struct ConnectionHistory(HashMap<String, VecDeque<(SocketAddr, Instant)>>);

impl ConnectionHistory {
    /// Records a new connection of a node; `beside`: its previous connection was still open. Returns the two addresses
    /// if the node connects from two addresses in turn.
    pub(crate) fn record(
        &mut self,
        node: &str,
        from: SocketAddr,
        beside: bool,
        now: Instant,
    ) -> Option<(SocketAddr, SocketAddr)> {
        let history = self.0.entry(node.to_owned()).or_default();
        // If its previous connection had ended, the node has merely moved.
        if !beside {
            history.clear();
        }
        history.retain(|(_, at)| now.duration_since(*at) < WITHIN);
        history.push_back((from, now));
        if history.len() > TURNS {
            history.pop_front();
        }
        let places: Vec<SocketAddr> = history.iter().map(|(place, _)| *place).collect();
        match places[..] {
            [a, b, c, d] if a == c && b == d && a != b => {
                // Start anew, so that the same connections are not reported twice.
                history.clear();
                Some((a, b))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_that_come_in_turn_are_two() {
        let place = |port: u16| SocketAddr::from(([10, 0, 0, 1], port));
        let now = Instant::now();
        // ports, whether the previous connection was still open, whether two machines are detected
        let table: [(&[u16], bool, bool); 5] = [
            (&[1, 2, 1, 2], true, true),
            (&[1, 1, 1, 1], true, false),
            (&[1, 2, 3, 4], true, false),
            (&[1, 2, 2, 1], true, false),
            (&[1, 2, 1, 2], false, false),
        ];
        for (ports, beside, two) in table {
            let mut history = ConnectionHistory::default();
            let found = ports.iter().filter_map(|port| history.record("n", place(*port), beside, now)).next();
            assert_eq!(found, two.then(|| (place(1), place(2))), "{ports:?} {beside}");
        }
        let mut history = ConnectionHistory::default();
        let late = now + WITHIN;
        for (port, at) in [(1, now), (2, now), (1, late), (2, late)] {
            assert_eq!(history.record("n", place(port), true, at), None, "too long ago");
        }
    }
}
