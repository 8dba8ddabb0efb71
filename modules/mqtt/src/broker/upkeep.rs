//! Timers, and the limits on the memory of buffers and queues.

use std::time::Duration;

use sampan_mqtt_wire::server::code;

use super::connection::Phase;
use super::metrics::Loss;
use super::queue::Source;
use super::{Broker, ConnectionId, Ending, earliest};
use crate::message::QueueId;

/// While the outputs are at their limit, a connection ends whose socket has taken nothing for so long.
const STALL: Duration = Duration::from_secs(10);
/// The sum of all buffers is checked at once if one connection's are larger than this, and otherwise once a round.
const LARGE_BUFFER_BYTES: usize = 16 << 10;

impl Broker {
    pub(super) fn run_timers(&mut self) {
        let now = self.state.now;
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            let Some((deadline, phase)) =
                self.connections.get(&id).and_then(|one| Some((one.deadline()?, one.phase)))
            else {
                continue;
            };
            if deadline > now {
                earliest(&mut self.timer, deadline);
            } else if phase == Phase::Opening {
                self.close(
                    id,
                    Ending::new(code::KEEP_ALIVE_TIMEOUT, "the connection was not established in time"),
                );
            } else {
                self.close(
                    id,
                    Ending::new(code::KEEP_ALIVE_TIMEOUT, "nothing came within the keep-alive interval"),
                );
            }
        }
        for id in self.state.sessions.keys().copied().collect::<Vec<_>>() {
            self.check_session(id);
        }
        for index in 0..self.bridges.len() {
            self.check_bridge(index);
        }
        match self.system_topics_at {
            Some(time) if time <= now => self.publish_system_topics(),
            Some(time) => earliest(&mut self.timer, time),
            None => {}
        }
        if !self.state.memory.retained.has(self.state.memory.retained.limit() / 4) {
            self.state.retained.retain(|_, message| !message.has_expired(self.unix_time));
        }
    }

    pub(super) fn limit_buffers_after(&mut self, id: ConnectionId) {
        if self
            .connections
            .get(&id)
            .is_some_and(|connection| connection.buffered_bytes() > LARGE_BUFFER_BYTES)
        {
            self.limit_buffers();
        }
    }

    /// Ends the connections that hold the most, while all hold too much; and those that keep others from sending.
    pub(super) fn limit_buffers(&mut self) {
        let (limit, now) = (self.state.memory.buffer_bytes, self.state.now);
        while self.connections.values().map(|connection| connection.buffered_bytes()).sum::<usize>() > limit {
            let open = self.connections.iter().filter(|(_, connection)| connection.phase != Phase::Closed);
            let Some((&id, _)) = open.max_by_key(|(_, connection)| connection.buffered_bytes()) else {
                break;
            };
            self.evict(id, "the memory for buffers is full, and it holds the most");
            self.record_memory_limit("buffers for its clients");
        }
        self.output_bytes = self.connections.values().map(|connection| connection.output.len()).sum();
        if self.output_bytes < limit / 4 {
            return;
        }
        let waiting =
            self.connections.iter().filter(|(_, one)| one.phase == Phase::Open && !one.output.is_empty());
        match waiting.map(|(id, connection)| (connection.wrote_at + STALL, *id)).min() {
            Some((deadline, id)) if deadline <= now => {
                self.evict(id, "it reads nothing, and others need its buffer")
            }
            Some((deadline, _)) => earliest(&mut self.retry, deadline),
            None => {}
        }
    }

    fn evict(&mut self, id: ConnectionId, why: &str) {
        self.close(id, Ending::new(code::QUOTA_EXCEEDED, why));
        if let Some(connection) = self.connections.get_mut(&id) {
            (connection.output, connection.aliases_in) = Default::default();
        }
    }

    /// Whether a queue may take a message in memory. If all queues together are full, the longest one gives way.
    pub(super) fn make_memory_room(&mut self, id: QueueId, bytes: usize) -> bool {
        let (max_messages, max_bytes) = (self.config.max_queued_messages, self.config.max_queued_bytes);
        let share = (self.state.memory.messages.limit() as u64 / 2).min(max_bytes.unwrap_or(u64::MAX));
        let is_full = |broker: &Self| {
            broker.state.queues.get(&id).is_none_or(|queue| {
                queue.waiting_bytes() as u64 >= share
                    || max_messages.is_some_and(|limit| queue.waiting_count() as u64 >= limit)
            })
        };
        if is_full(self) && !self.blocked.contains(&id) {
            // It is only full because this round has brought so much.
            self.pump(id);
        }
        if is_full(self) {
            return false;
        }
        while !self.state.memory.messages.has(bytes) {
            let longest = self.state.queues.iter().map(|(id, queue)| (queue.memory_bytes(), *id)).max();
            match longest {
                Some((size, longest)) if size > 0 && longest != id => self.shorten(longest),
                Some((0, _)) => break,
                _ => return false,
            }
        }
        true
    }

    /// Drops the older half of a queue's waiting messages, or else those that its client does not acknowledge.
    fn shorten(&mut self, id: QueueId) {
        let Some(queue) = self.state.queues.get_mut(&id) else { return };
        let before = queue.memory_count();
        match queue.waiting_count() {
            0 => queue.taken.retain(|taken| !matches!(taken.source, Source::Memory(_))),
            count => (0..count.div_ceil(2)).for_each(|_| _ = queue.pop()),
        }
        let lost = before - queue.memory_count();
        queue.shrink();
        self.count_loss(Loss::SlowClient, id, lost as u64);
    }
}
