//! Keeps the changes and the events of one instant apart, since a database has one row for each time. Pure.
//!
//! With a server's times, each further one gets a nanosecond more. OPC UA counts in steps of 100 ns, so no time of a server is
//! taken. Times of arrival mean less, and are spaced by a millisecond, which is Prometheus' resolution.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use super::Subject;

const ARRIVAL_STEP: Duration = Duration::from_millis(1);
/// How far the spacing may take a time ahead of the clock. Beyond that, the clock was set back or the changes are too many.
const MAX_LEAD: Duration = Duration::from_secs(2);
/// How many times of events are remembered. Events of several sources need not arrive in the order of their times.
const MAX_EVENT_TIMES: usize = 256;

#[derive(Default)]
pub(super) struct Instants {
    /// By the index of the node.
    nodes: HashMap<usize, Change>,
    /// The last times of events, with the nanoseconds that were last added to each.
    events: VecDeque<(Duration, u32)>,
    /// The newest time of each node, and whether its value was good then.
    newest: HashMap<usize, (Duration, bool)>,
    arrivals: HashMap<Subject, Duration>,
}

struct Change {
    time: Duration,
    added: u32,
    digest: u64,
}

impl Instants {
    /// The time for a node's value. The same value at the same time stays one row.
    pub fn of_change(&mut self, node: usize, time: Duration, digest: u64) -> Duration {
        let added = match self.nodes.get(&node) {
            Some(last) if last.time == time => last.added.saturating_add((last.digest != digest).into()),
            _ => 0,
        };
        self.nodes.insert(node, Change { time, added, digest });
        time + Duration::from_nanos(added.into())
    }

    /// Takes the time of a node's reading. If the node has failed or recovered, but an earlier reading has a later time, it
    /// returns a time at which to repeat this one. The newest row would otherwise show the former state for good.
    pub fn of_repetition(&mut self, node: usize, time: Duration, is_good: bool) -> Option<Duration> {
        let newest = self.newest.entry(node).or_insert((time, is_good));
        if time >= newest.0 {
            *newest = (time, is_good);
        }
        if newest.1 == is_good {
            return None;
        }
        *newest = (newest.0 + ARRIVAL_STEP, is_good);
        Some(newest.0)
    }

    /// The time for a reading that is stamped when it arrives. One response brings all that the server has queued.
    pub fn of_arrival(&mut self, subject: Subject, now: Duration) -> Duration {
        let next = self.arrivals.get(&subject).map(|last| *last + ARRIVAL_STEP);
        let time = next.filter(|next| *next <= now + MAX_LEAD).unwrap_or_default().max(now);
        self.arrivals.insert(subject, time);
        time
    }

    pub fn of_event(&mut self, time: Duration) -> Duration {
        if let Some((_, added)) = self.events.iter_mut().rfind(|(other, _)| *other == time) {
            *added = added.saturating_add(1);
            return time + Duration::from_nanos((*added).into());
        }
        if self.events.len() == MAX_EVENT_TIMES {
            self.events.pop_front();
        }
        self.events.push_back((time, 0));
        time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_with_an_old_time_is_repeated_after_the_failure() {
        let mut instants = Instants::default();
        for (time, is_good, repeated) in [
            (100, true, None),
            (500, false, None),
            (100, true, Some(501)),
            (100, true, None),
            (50, false, Some(502)),
        ] {
            let found = instants.of_repetition(0, Duration::from_millis(time), is_good);
            assert_eq!(found, repeated.map(Duration::from_millis));
        }
    }

    #[test]
    fn a_burst_of_arrivals_gets_a_millisecond_each() {
        let mut instants = Instants::default();
        let arrivals = [(0, 9000), (0, 9000), (1, 9000), (0, 9001), (0, 9500), (0, 100)];
        let times =
            arrivals.map(|(node, now)| instants.of_arrival(Subject::Node(node), Duration::from_millis(now)));
        assert_eq!(times.map(|time| time.as_millis()), [9000, 9001, 9000, 9002, 9500, 100]);
    }

    #[test]
    fn only_different_things_get_different_times() {
        let mut instants = Instants::default();
        let events =
            [100, 100, 200, 100].map(|time| instants.of_event(Duration::from_nanos(time)).as_nanos());
        assert_eq!(events, [100, 101, 200, 102]);
        let changes = [(0, 100, 1), (1, 100, 2), (0, 100, 1), (0, 100, 2), (0, 100, 2), (0, 200, 3)];
        let times =
            changes.map(|(node, time, value)| instants.of_change(node, Duration::from_nanos(time), value));
        assert_eq!(times.map(|time| time.as_nanos()), [100, 100, 100, 101, 101, 200]);
    }
}
