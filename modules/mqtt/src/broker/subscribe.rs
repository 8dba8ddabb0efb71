//! Handles SUBSCRIBE and UNSUBSCRIBE.

use sampan_mqtt_wire::server::{self, RetainHandling, Subscription, Violation, code};
use sampan_mqtt_wire::{Qos, kind, topic};

use super::queue::Replay;
use super::state::subscription_bytes;
use super::{Broker, ConnectionId, Ending, routes};
use crate::access::Action;
use crate::message::QueueId;
use crate::store::Record;

impl Broker {
    pub(super) fn subscribe(
        &mut self,
        id: ConnectionId,
        packet: u16,
        all: &[Subscription<'_>],
    ) -> Result<(), Ending> {
        let connection = self.connection(id)?;
        let (session, max_qos, is_bridge) =
            (connection.session, connection.max_qos, connection.is_remote_bridge);
        let mut results = Vec::new();
        for &Subscription { filter, mut options, id: subscription_id } in all {
            let filter = &self.mounted_filter(id, filter)?;
            let is_shared = routes::is_shared(filter);
            if is_shared && options.no_local {
                return Err(Violation(code::PROTOCOL_ERROR).into());
            }
            // MQTT forbids to give a message of QoS 2 to another member, so a dead member would keep it.
            options.qos = options.qos.min(if is_shared { max_qos.min(Qos::AtLeastOnce) } else { max_qos });
            options.no_local |= is_bridge && !is_shared;
            options.retain_as_published |= is_bridge;
            let wanted = Subscription { filter, options, id: subscription_id };
            results.push(match self.check_subscription(id, session, &wanted) {
                Ok(()) => self.add_subscription(session, &wanted),
                Err(Ending(reason, why)) => {
                    let subject =
                        format!("subscription {filter:?} of client {:?}", self.state.describe(session).1);
                    self.counters.refuse_subscription(self.state.now, &subject, &why);
                    self.connection(id)?.was_denied |= reason == code::NOT_AUTHORIZED;
                    if reason == code::QUOTA_EXCEEDED {
                        self.record_memory_limit("subscriptions");
                    }
                    reason
                }
            });
        }
        self.respond(id, kind::SUBACK, packet, &results)
    }

    /// A client's filter with its listener's mount point. As in Mosquitto, an invalid one ends the connection.
    fn mounted_filter(&mut self, id: ConnectionId, filter: &str) -> Result<String, Ending> {
        if !topic::is_filter(filter) {
            return Err(Ending::new(code::MALFORMED_PACKET, "a topic filter is invalid"));
        }
        let role = self.connection(id)?.role;
        let (group, rest) = routes::split(filter);
        let mounted = format!("{group}{}", self.mounted(role, rest)?);
        if mounted.len() > u16::MAX.into() {
            return Err(Ending::new(code::TOPIC_FILTER_INVALID, "a filter is too long for mount_point"));
        }
        Ok(mounted)
    }

    fn check_subscription(
        &mut self,
        id: ConnectionId,
        key: QueueId,
        wanted: &Subscription<'_>,
    ) -> Result<(), Ending> {
        let refuse = |reason, why| Err(Ending::new(reason, why));
        let Some(plain) = routes::plain(wanted.filter) else {
            return refuse(code::TOPIC_FILTER_INVALID, "the filter is invalid");
        };
        let role = self.connection(id)?.role;
        let session = self.state.sessions.get(&key).ok_or_else(Ending::gone)?;
        let access = self.access_of(Some(role), session.port).ok_or_else(Ending::gone)?;
        if !access.allows_some(session.identity(), plain) {
            return refuse(code::NOT_AUTHORIZED, "acl_file allows none of its topics");
        }
        // A member that may read only some topics would have to leave the others to members that may be away.
        if routes::is_shared(wanted.filter) && !access.allows(session.identity(), Action::Read, plain) {
            return refuse(code::NOT_AUTHORIZED, "acl_file must allow all topics of a shared subscription");
        }
        let (budget, bytes) = (&self.state.memory.sessions, subscription_bytes(wanted.filter));
        let own: usize = session.subscriptions.values().map(|subscription| subscription.lease.bytes()).sum();
        match session.subscriptions.get(wanted.filter) {
            Some(former) if (former.options, former.id) == (wanted.options, wanted.id) => Ok(()),
            None if !budget.has(bytes) || own + bytes > budget.limit() / 4 => {
                refuse(code::QUOTA_EXCEEDED, "the container's memory limit allows no more subscriptions")
            }
            _ if session.is_durable() && !self.accepts_changes() => {
                refuse(code::UNSPECIFIED_ERROR, "the disk fails")
            }
            _ => Ok(()),
        }
    }

    /// Returns the granted QoS.
    fn add_subscription(
        &mut self,
        key: QueueId,
        &Subscription { filter, options, id }: &Subscription<'_>,
    ) -> u8 {
        let find = |broker: &Self| {
            let session = broker.state.sessions.get(&key)?;
            session
                .subscriptions
                .get(filter)
                .map(|found| ((found.options, found.id), found.group, session.is_durable()))
        };
        let former = find(self).map(|(settings, ..)| settings);
        self.state.subscribe(key, filter, (options, id), self.state.sequence);
        let Some((_, group, is_durable)) = find(self) else { return code::UNSPECIFIED_ERROR };
        if is_durable && former != Some((options, id)) {
            group
                .into_iter()
                .for_each(|group| self.state.progress_record(group, &mut |record| self.log.append(record)));
            self.log.append(&Record::Subscribe { session: key, filter, options, id });
            self.note_change(key);
        }
        if routes::split(filter).1.starts_with("$SYS/") && self.system_topics_at.is_none() {
            self.retain_system_topics();
        }
        let wants_retained = match options.retain_handling {
            RetainHandling::Always => true,
            RetainHandling::IfNew => former.is_none(),
            RetainHandling::Never => false,
        };
        if let Some(group) = group {
            self.update_group(group);
        } else if let Some(queue) = self.state.queues.get_mut(&key).filter(|_| wants_retained) {
            queue.replays.retain(|replay| replay.filter != filter);
            queue.replays.push_back(Replay {
                filter: filter.to_owned(),
                sequence: self.state.sequence,
                after: None,
            });
        }
        self.ready.insert(group.unwrap_or(key));
        options.qos as u8
    }

    pub(super) fn unsubscribe(
        &mut self,
        id: ConnectionId,
        packet: u16,
        filters: &[&str],
    ) -> Result<(), Ending> {
        let (session, mut results) = (self.connection(id)?.session, Vec::new());
        let is_durable = self.state.sessions.get(&session).is_some_and(|session| session.is_durable());
        for filter in filters {
            let filter = &self.mounted_filter(id, filter)?;
            let existed = self.remove_subscription(session, filter);
            if existed && is_durable {
                self.log.append(&Record::Unsubscribe { session, filter });
                self.note_change(session);
            }
            results.push(if existed { code::SUCCESS } else { code::NO_SUBSCRIPTION_EXISTED });
        }
        self.respond(id, kind::UNSUBACK, packet, &results)
    }

    /// Returns whether the subscription existed. Its messages that are queued or in flight are still delivered.
    pub(super) fn remove_subscription(&mut self, session: QueueId, filter: &str) -> bool {
        let Some(subscription) = self.state.unsubscribe(session, filter) else { return false };
        if let Some(group) = subscription.group {
            self.update_group(group);
        } else if let Some(queue) = self.state.queues.get_mut(&session) {
            queue.replays.retain(|replay| replay.filter != filter);
        }
        true
    }

    /// A group is durable while one of its members is, and ends with its last member.
    pub(super) fn update_group(&mut self, id: QueueId) {
        let Some(queue) = self.state.queues.get_mut(&id) else { return };
        let is_durable = |member| self.state.sessions.get(member).is_some_and(|session| session.is_durable());
        queue.is_durable = queue.members.iter().any(is_durable);
        if queue.members.is_empty() {
            self.remove_queue(id);
        }
    }

    fn respond(&mut self, id: ConnectionId, kind: u8, packet: u16, results: &[u8]) -> Result<(), Ending> {
        let session = self.connection(id)?.session;
        let must_wait = self.has_uncommitted_change(session);
        let connection = self.connection(id)?;
        let version = connection.version;
        let buffer = if must_wait { &mut connection.held } else { connection.direct() };
        server::subscription_results(buffer, version, kind, packet, results);
        Ok(())
    }
}
