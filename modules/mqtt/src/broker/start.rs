//! Builds the broker from its log, takes up changed passwords and ACLs, and stops it.

use std::io;
use std::time::Duration;

use sampan_mqtt_wire::server::{Options, RetainHandling, code};

use super::connection::{Phase, Role};
use super::link::Link;
use super::queue::Source;
use super::state::{FOR_EVER, State, bridge_session_name};
use super::{Broker, Ending, client_id};
use crate::access::Access;
use crate::config::{Bridge, Config};
use crate::memory::Memory;
use crate::message::QueueId;
use crate::store::{Disk, Lifetime, Log, Record, SessionRecord, Stage};

/// A displaced broker may still write messages, whose sequences must stay below this one's.
const SEQUENCE_GAP: u64 = 1 << 36;

/// What the broker gets from its container.
pub struct Resources {
    pub disk: Box<dyn Disk>,
    pub lifetime: Lifetime,
    /// Whether the next pod may find the log.
    pub outlives_pod: bool,
    pub log_bytes: u64,
    pub memory_bytes: u64,
    pub random: [u64; 3],
}

impl Broker {
    /// `access` has the rules of each listener. The time begins at zero.
    pub fn start(config: Config, access: Vec<Access>, resources: Resources) -> io::Result<Self> {
        let Resources { disk, lifetime, outlives_pod, log_bytes, memory_bytes, random: [random, mark, salt] } =
            resources;
        let mut state = State::new(Memory::new(memory_bytes));
        let log = Log::open(disk, lifetime, log_bytes, [mark, salt], &mut |record| state.replay(record))?;
        let possible = state.memory.packet_bytes.min((log_bytes / 4).try_into().unwrap_or(usize::MAX));
        if config.max_packet_bytes.max(config.max_payload_bytes).is_some_and(|wanted| wanted > possible) {
            log::warn!(
                "max_packet_size, message_size_limit: the memory and the log allow only {possible} bytes"
            );
        }
        let mut broker = Self {
            max_packet_bytes: config.max_packet_bytes.map_or(possible, |wanted| wanted.min(possible)),
            bridges: Vec::new(),
            config,
            access,
            state,
            log,
            storage: super::storage::Schedule::default(),
            connections: Default::default(),
            last_connection: 0,
            ready: Default::default(),
            blocked: Default::default(),
            has_progress: false,
            output_bytes: 0,
            timer: Some(Duration::ZERO),
            retry: None,
            // A stored session or a bridge may subscribe to them.
            system_topics_at: Some(Duration::ZERO),
            unix_time: 0,
            arrival_time: 0,
            random,
            counters: super::Counters::default(),
            traffic: Default::default(),
            incidents: Default::default(),
        };
        let new_bridges = broker.add_bridges(outlives_pod.then_some(broker.log.salt()));
        broker.restore(&new_bridges)?;
        broker.restore_changes();
        Ok(broker)
    }

    /// Gives each bridge its session and its link. Returns the sessions that the log does not have yet.
    fn add_bridges(&mut self, salt: Option<u64>) -> Vec<QueueId> {
        let mut new_bridges = Vec::new();
        for bridge in &self.config.bridges {
            let name = bridge_session_name(&bridge.name);
            let id = QueueId::of(&name);
            let stored = self.state.sessions.get(&id);
            if stored.is_none() {
                new_bridges.push(id);
            }
            let generated = client_id::generated(&bridge.name, stored, salt);
            let user = generated.as_deref();
            self.state
                .put_session(&SessionRecord { name: &name, user, port: 0, expiry: FOR_EVER, away: 0 }, 0);
            self.bridges.push(Link::new(bridge, generated));
        }
        new_bridges
    }

    fn restore(&mut self, new_bridges: &[QueueId]) -> io::Result<()> {
        let state = &mut self.state;
        state.queues.retain(|id, queue| state.sessions.contains_key(id) || !queue.members.is_empty());
        let mut found = Vec::new();
        let last = self
            .log
            .index(state, &mut |queue, sequence, location| found.push((queue, sequence, location)))?;
        state.sequence = state.sequence.max(last) + SEQUENCE_GAP;
        for (queue, sequence, location) in found {
            let taken = state.queues.get_mut(&queue).into_iter().flat_map(|queue| &mut queue.taken);
            taken
                .filter(|taken| taken.flight.sequence == sequence)
                .for_each(|taken| taken.source = Source::Log(location));
        }
        for queue in state.queues.values_mut() {
            queue.is_durable = true;
            let released = queue.taken.iter_mut().filter(|taken| taken.flight.stage == Stage::Released);
            released.for_each(|taken| taken.source = Source::Delivered);
            // The others were acknowledged after the last record of progress, and their segment is gone.
            queue.taken.retain(|taken| !matches!(taken.source, Source::Log(location) if location.size == 0));
        }
        for id in state.sessions.keys().copied().collect::<Vec<_>>() {
            // A late acknowledgement from before the restart should not match a new message.
            let last_id = self.next_random() as u16;
            let Some(session) = self.state.sessions.get_mut(&id) else { continue };
            session.last_id = last_id;
            if let Some(name) = session.bridge_name().map(str::to_owned) {
                let is_releasing = self.state.queues.get(&id).is_some_and(|queue| !queue.taken.is_empty());
                let owner = self.bridges.iter().position(|link| link.rejected == id);
                match owner {
                    Some(index) if self.log.backlog(id).messages > 0 || is_releasing => {
                        self.attach_rejected(index)
                    }
                    _ => self.restore_bridge(id, &name, new_bridges.contains(&id)),
                }
            }
        }
        Ok(())
    }

    /// A bridge's subscriptions follow the configuration. One that is no longer configured only keeps its backlog.
    fn restore_bridge(&mut self, id: QueueId, name: &str, is_new: bool) {
        self.state.filters(id).iter().for_each(|filter| _ = self.state.unsubscribe(id, filter));
        let Some(Bridge { outgoing, .. }) = self.config.bridges.iter().find(|bridge| bridge.name == name)
        else {
            // An outage before its removal must not make it an abandoned session.
            self.state
                .sessions
                .get_mut(&id)
                .into_iter()
                .for_each(|session| session.away_before = Duration::ZERO);
            match self.log.backlog(id).messages {
                0 => self.end_session(id),
                count => log::warn!(
                    "bridge {name} is not configured; its {count} messages are kept for its return"
                ),
            }
            return;
        };
        for rule in outgoing {
            let retain_handling = RetainHandling::IfNew;
            let options =
                Options { qos: rule.qos, no_local: true, retain_as_published: true, retain_handling };
            self.state.subscribe(id, &rule.filter, (options, None), 0);
        }
        if let Some(session) = self.state.sessions.get(&id).filter(|_| is_new) {
            self.log.append(&session.record(self.state.now));
            self.commit_soon();
        }
    }

    /// SplitMix64. It spreads identifiers and pauses, and protects nothing.
    pub(super) fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    /// Replaces each listener's rules. Clients whose password has changed or is gone are disconnected.
    pub fn set_access(&mut self, access: Vec<Access>) {
        let has_new_acl = self.access.iter().zip(&access).any(|(former, present)| former.acl != present.acl);
        self.access = access;
        let revoked = self.connections.iter().filter(|(_, connection)| {
            let Role::Client(listener) = connection.role else { return false };
            let user =
                self.state.sessions.get(&connection.session).and_then(|session| session.user.as_deref());
            let version =
                self.access.get(listener).zip(user).and_then(|(access, user)| access.password_version(user));
            connection.password_version.is_some_and(|former| Some(former) != version)
        });
        for id in revoked.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(
                id,
                Ending::new(code::NOT_AUTHORIZED, "its password has changed, or its user is removed"),
            );
        }
        // After a restart they would subscribe again, and might succeed.
        let denied = self.connections.iter().filter(|(_, connection)| connection.was_denied && has_new_acl);
        for id in denied.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(
                id,
                Ending::new(code::SERVER_UNAVAILABLE, "the ACL that refused its subscription has changed"),
            );
        }
        self.has_progress = true;
    }

    /// Disconnects a listener's clients, so that their certificates are checked again.
    pub fn reconnect_clients(&mut self, listener: usize) {
        let own = self.connections.iter().filter(|(_, connection)| connection.role == Role::Client(listener));
        for id in own.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(id, Ending::new(code::SERVER_UNAVAILABLE, "cafile has changed"));
        }
    }

    /// Ends all connections, and stores the progress. The shell then writes the last output.
    pub fn stop(&mut self) {
        self.commit();
        let open = self.connections.iter().filter(|(_, connection)| connection.phase != Phase::Closed);
        for id in open.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(id, Ending::new(code::SERVER_SHUTTING_DOWN, "the broker stops"));
        }
        // Their delays would not outlive the broker.
        for id in self.state.sessions.keys().copied().collect::<Vec<_>>() {
            self.publish_will(id);
        }
        let away = self.state.sessions.values().filter(|session| session.away(self.state.now).as_secs() > 0);
        let records: Vec<Record<'_>> = away.map(|session| session.record(self.state.now)).collect();
        records.iter().for_each(|record| self.log.append(record));
        self.commit();
    }
}
