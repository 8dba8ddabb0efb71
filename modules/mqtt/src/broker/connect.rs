//! Logs clients in, gives them their sessions, and ends both.

use std::time::Duration;

use sampan_mqtt_wire::Version;
use sampan_mqtt_wire::server::{self, Acceptance, Frame, Login, Violation, code};

use super::connection::{Phase, Role};
use super::metrics::Loss;
use super::publish::RECEIVE_MAXIMUM;
use super::state::{FOR_EVER, SESSION_BYTES, Will};
use super::{Broker, ConnectionId, Ending, earliest};
use crate::access::{Access, Action};
use crate::config::Listener;
use crate::message::{Message, QueueId};
use crate::store::{Record, SessionRecord};

const MAX_NAME_BYTES: usize = 1024;
/// The most messages in flight on a connection, whatever the client allows.
pub const MAX_WINDOW: usize = 1024;
/// The most topic aliases that the broker assigns on a connection.
const MAX_ALIASES: usize = 16;

/// A client that may connect.
struct Admission {
    name: String,
    user: Option<String>,
    password_version: Option<u32>,
    /// Whether its CONNACK says that a session is present, which that of MQTT 3.1 cannot.
    is_told_of_session: bool,
}

impl Broker {
    /// Handles the first packet of a client.
    pub(super) fn connect(
        &mut self,
        id: ConnectionId,
        listener: usize,
        frame: Frame<'_>,
    ) -> Result<(), Ending> {
        let login = match frame.login() {
            Err(Violation(code::UNSUPPORTED_VERSION)) => {
                server::refusal(&mut self.connection(id)?.output, Version::V311, code::UNSUPPORTED_VERSION);
                return Err(Ending::new(code::UNSUPPORTED_VERSION, "its version of MQTT is unknown"));
            }
            login => login?,
        };
        self.connection(id)?.wants_arrival_times = frame.has_connect_property(sampan_mqtt_wire::ARRIVAL_TIME);
        let settings = self.config.listeners.get(listener).cloned().ok_or_else(Ending::gone)?;
        let admitted = self.authenticate(id, listener, &settings, &login).and_then(|admission| {
            if frame.is_version_3_1() && login.client_id.is_empty() {
                return Err(Ending::new(code::CLIENT_ID_NOT_VALID, "MQTT 3.1 needs a client ID"));
            }
            self.check_limits(&settings, &login, &admission)?;
            Ok(Admission { is_told_of_session: !frame.is_version_3_1(), ..admission })
        });
        match admitted {
            Ok(admission) => self.open_session(id, &settings, login, &admission),
            Err(Ending(reason, why)) => {
                server::refusal(&mut self.connection(id)?.output, login.version, reason);
                Err(Ending(
                    reason,
                    format!("client {:?}: {why}", login.client_id.chars().take(80).collect::<String>()),
                ))
            }
        }
    }

    fn authenticate(
        &mut self,
        id: ConnectionId,
        listener: usize,
        settings: &Listener,
        login: &Login<'_>,
    ) -> Result<Admission, Ending> {
        let refuse = |reason, why| Err(Ending::new(reason, why));
        if login.has_authentication_method {
            return refuse(code::BAD_AUTHENTICATION_METHOD, "enhanced authentication is not supported");
        }
        let (certificate, random) = (self.connection(id)?.certificate.clone(), self.next_random());
        let access = self.access.get(listener).ok_or_else(Ending::gone)?;
        let (user, password_version) = if settings.tls.use_identity_as_username {
            let Some(name) = certificate.filter(|name| !name.is_empty() && !name.contains(char::is_control))
            else {
                return refuse(code::NOT_AUTHORIZED, "its certificate has no usable common name");
            };
            (Some(name), None)
        } else {
            let why = if login.user.is_some() {
                "wrong user name or password"
            } else {
                "anonymous clients are not allowed"
            };
            let user =
                access.authenticate(login.user, login.password).map_err(|reason| Ending::new(reason, why))?;
            (user.map(str::to_owned), user.and_then(|user| access.password_version(user)))
        };
        let needs_id = settings.security.refuse_empty_client_id
            || (login.version == Version::V311 && !login.clean_start);
        let name = match (settings.use_username_as_client_id, user.as_deref().or(login.user), login.client_id)
        {
            // A name that nothing has proved serves as well as any other client ID.
            (true, Some(user), _) if !user.is_empty() => user.to_owned(),
            (true, ..) => {
                return refuse(code::NOT_AUTHORIZED, "use_username_as_clientid needs a user name");
            }
            (_, _, "") if needs_id => return refuse(code::CLIENT_ID_NOT_VALID, "the client ID is empty"),
            (_, _, "") => {
                format!("{}{random:016x}", settings.security.auto_id_prefix.as_deref().unwrap_or("auto-"))
            }
            (_, _, name) => name.to_owned(),
        };
        if name.len() > MAX_NAME_BYTES {
            return refuse(code::CLIENT_ID_NOT_VALID, "the client ID is longer than 1,024 bytes");
        }
        if !name.starts_with(&settings.security.client_id_prefix) {
            return refuse(code::NOT_AUTHORIZED, "the client ID does not begin with clientid_prefixes");
        }
        if self.belongs_to_another(QueueId::of(&name), user.as_deref()) {
            return refuse(code::NOT_AUTHORIZED, "the session with this client ID belongs to another user");
        }
        Ok(Admission { name, user, password_version, is_told_of_session: true })
    }

    /// A user's session can be neither read nor discarded by others, unless that user has been removed.
    fn belongs_to_another(&self, id: QueueId, user: Option<&str>) -> bool {
        let Some(session) = self.state.sessions.get(&id) else { return false };
        let can_return = |owner: &str| {
            let knows = |(listener, access): (&Listener, &Access)| {
                let by_certificate = listener.tls.use_identity_as_username && listener.port == session.port;
                by_certificate || access.password_version(owner).is_some()
            };
            self.config.listeners.iter().zip(&self.access).any(knows)
        };
        session.user.as_deref().is_some_and(|owner| Some(owner) != user && can_return(owner))
    }

    fn check_limits(
        &mut self,
        settings: &Listener,
        login: &Login<'_>,
        admission: &Admission,
    ) -> Result<(), Ending> {
        let refuse = |reason, why| Err(Ending::new(reason, why));
        let will = login.will.as_ref().map(|will| &will.message);
        if login.version == Version::V311 && self.keep_alive(login).is_some() {
            return refuse(code::CLIENT_ID_NOT_VALID, "its keep-alive interval exceeds max_keepalive");
        }
        if will.is_some_and(|will| will.qos > settings.max_qos) {
            return refuse(code::QOS_NOT_SUPPORTED, "the QoS of its will exceeds max_qos");
        }
        if will.is_some_and(|will| will.retain && !self.config.retain_available) {
            return refuse(code::RETAIN_NOT_SUPPORTED, "its will is retained, and retain_available is false");
        }
        if will.zip(self.config.max_payload_bytes).is_some_and(|(will, limit)| will.payload.len() > limit) {
            let reason =
                if login.version == Version::V5 { code::PACKET_TOO_LARGE } else { code::NOT_AUTHORIZED };
            return refuse(reason, "its will exceeds message_size_limit");
        }
        let former = self.state.sessions.get(&QueueId::of(&admission.name));
        let is_unchanged = former.map_or(login.session_expiry == 0, |former| {
            !login.clean_start && former.expiry == login.session_expiry && former.user == admission.user
        });
        let (is_new, was_durable) = (former.is_none(), former.is_some_and(|former| former.is_durable()));
        let will_size = will.map_or(0, |will| will.topic.len() + will.properties.len() + will.payload.len());
        let has_will = former
            .is_some_and(|former| former.will.as_ref().is_some_and(|old| old.message.size() >= will_size));
        if !is_unchanged && !self.accepts_changes() {
            return refuse(code::SERVER_UNAVAILABLE, "its session cannot be written to the disk");
        }
        // A quarter is left to clients without a persistent session.
        let spare =
            if login.session_expiry > 0 && !was_durable { self.state.memory.sessions.limit() / 4 } else { 0 };
        let needed = spare
            + if is_new { SESSION_BYTES + admission.name.len() } else { 0 }
            + if has_will { 0 } else { will_size };
        while needed > 0 && !self.state.memory.sessions.has(needed) {
            if !self.end_longest_abandoned(QueueId::of(&admission.name)) {
                self.record_memory_limit("sessions");
                return refuse(code::QUOTA_EXCEEDED, "the container's memory limit allows no more sessions");
            }
        }
        Ok(())
    }

    /// The keep-alive interval that replaces the client's.
    fn keep_alive(&self, login: &Login<'_>) -> Option<u16> {
        self.config.max_keep_alive.filter(|limit| login.keep_alive == 0 || login.keep_alive > *limit)
    }

    fn open_session(
        &mut self,
        id: ConnectionId,
        settings: &Listener,
        mut login: Login<'_>,
        admission: &Admission,
    ) -> Result<(), Ending> {
        let (key, name, now) = (QueueId::of(&admission.name), admission.name.as_str(), self.state.now);
        let role = self.connection(id)?.role;
        let will_topic =
            login.will.as_ref().map(|will| self.mounted(role, will.message.topic)).transpose()?;
        if let Some(session) = self.state.sessions.get_mut(&key)
            && let Some(former) = session.connection
        {
            if session.is_durable() && !login.clean_start {
                // As in Mosquitto, a client that goes on with its session has not been away.
                session.will = None;
            }
            self.incidents.record_takeover(key, name, now);
            self.close(
                former,
                Ending::new(code::SESSION_TAKEN_OVER, "another connection has the same client ID"),
            );
        }
        let mut has_written = false;
        if login.clean_start {
            has_written = self.state.sessions.get(&key).is_some_and(|session| session.is_durable());
            self.end_session(key);
        }
        let session_present = self.state.sessions.contains_key(&key);
        let user = admission.user.as_deref();
        has_written |= self.update_session(&SessionRecord {
            name,
            user,
            port: settings.port,
            expiry: login.session_expiry,
            away: 0,
        });
        let will = login.will.take().zip(will_topic).map(|(will, topic)| {
            let message = Message::received(topic, will.message, 0);
            message.charge(&self.state.memory.sessions);
            Will { message, delay: Duration::from_secs(will.delay.into()) }
        });
        let session = self.state.sessions.get_mut(&key).ok_or_else(Ending::gone)?;
        (session.connection, session.will) = (Some(id), will);
        if has_written {
            self.note_change(key);
        }
        let acceptance = Acceptance {
            session_present: session_present && admission.is_told_of_session,
            receive_maximum: RECEIVE_MAXIMUM,
            max_packet_bytes: self.max_packet_bytes as u32,
            topic_aliases: settings.max_topic_alias,
            max_qos: settings.max_qos,
            retain_available: self.config.retain_available,
            keep_alive: self.keep_alive(&login),
            assigned_client_id: login.client_id.is_empty().then_some(name),
        };
        let (must_wait, window) = (self.has_uncommitted_change(key), self.config.max_in_flight);
        let seconds = acceptance.keep_alive.unwrap_or(login.keep_alive);
        let connection = self.connections.get_mut(&id).ok_or_else(Ending::gone)?;
        connection.phase = if must_wait { Phase::Accepting } else { Phase::Open };
        (connection.version, connection.session, connection.is_remote_bridge) =
            (login.version, key, login.is_bridge);
        (connection.password_version, connection.max_qos) = (admission.password_version, settings.max_qos);
        connection.window = usize::from(login.receive_maximum.unwrap_or(window)).min(MAX_WINDOW);
        connection.max_packet_bytes = login.max_packet_bytes as usize;
        connection.max_aliases = usize::from(login.topic_aliases).min(MAX_ALIASES);
        (connection.heard_at, connection.patience) =
            (now, (seconds > 0).then(|| Duration::from_millis(1500) * seconds.into()));
        acceptance.encode(login.version, connection.direct());
        connection.deadline().into_iter().for_each(|deadline| earliest(&mut self.timer, deadline));
        if self.config.connection_messages {
            log::info!(
                "client {name:?} connected from {} as {}",
                connection.peer,
                user.unwrap_or("an anonymous user")
            );
        }
        self.traffic.logins += 1;
        self.traffic.most_clients = self.traffic.most_clients.max(self.state.sessions.len() as u64);
        self.wake_session(key);
        Ok(())
    }

    /// Creates or changes a session, and returns whether the client must wait for that to be durable.
    fn update_session(&mut self, record: &SessionRecord<'_>) -> bool {
        let (key, now) = (QueueId::of(record.name), self.state.now);
        let former = self.state.sessions.get(&key);
        let was_durable = former.is_some_and(|former| former.is_durable());
        let was_away = former.is_some_and(|former| former.away(now).as_secs() >= 1);
        let is_same = former.is_some_and(|former| {
            (former.user.as_deref(), former.port, former.expiry) == (record.user, record.port, record.expiry)
        });
        let session = self.state.put_session(record, self.state.sequence);
        match (was_durable, session.is_durable()) {
            (false, false) => return false,
            (true, false) => self.log.append(&Record::End(key)),
            (false, true) => self.state.session_records(key, &mut |record| self.log.append(record)),
            (true, true) if is_same => {
                // A snapshot may say that it is away.
                if was_away && !self.log.is_failing() {
                    self.log.append(&session.record(now));
                    self.commit_later();
                }
                return false;
            }
            (true, true) => self.log.append(&session.record(now)),
        }
        let groups: Vec<_> =
            self.state.sessions.get(&key).into_iter().flat_map(|session| session.groups()).collect();
        groups.into_iter().for_each(|group| self.update_group(group));
        true
    }

    pub(super) fn wake_session(&mut self, id: QueueId) {
        self.ready.extend(
            self.state.sessions.get(&id).into_iter().flat_map(|session| session.groups()).chain([id]),
        );
    }

    /// Handles a client's DISCONNECT.
    pub(super) fn disconnect(
        &mut self,
        id: ConnectionId,
        reason: u8,
        expiry: Option<u32>,
    ) -> Result<(), Ending> {
        let key = self.connection(id)?.session;
        let session = self.state.sessions.get_mut(&key).ok_or_else(Ending::gone)?;
        if !session.is_durable() && expiry.is_some_and(|seconds| seconds > 0) {
            return Err(Violation(code::PROTOCOL_ERROR).into());
        }
        session.will.take_if(|_| reason == code::SUCCESS);
        let (name, user, port) = (session.name.clone(), session.user.clone(), session.port);
        if let Some(expiry) = expiry.filter(|_| self.accepts_changes())
            && self.update_session(&SessionRecord {
                name: &name,
                user: user.as_deref(),
                port,
                expiry,
                away: 0,
            })
        {
            self.note_change(key);
        }
        Err(Ending::new(code::SUCCESS, "it sent DISCONNECT"))
    }

    /// Separates an ended connection from its session. What it had in flight is sent again, in a group to any member.
    pub(super) fn detach(&mut self, id: ConnectionId) -> Option<QueueId> {
        let connection = self.connections.get_mut(&id)?;
        for queue in std::mem::take(&mut connection.in_flight).into_values() {
            let taken = self.state.queues.get_mut(&queue).into_iter().flat_map(|queue| &mut queue.taken);
            taken.for_each(|taken| _ = taken.holder.take_if(|holder| *holder == id));
            self.ready.insert(queue);
        }
        let session = self.state.sessions.get_mut(&connection.session)?;
        (session.connection, session.left_at, session.away_before) = (None, self.state.now, Duration::ZERO);
        Some(connection.session)
    }

    pub(super) fn client_left(&mut self, id: ConnectionId, reason: u8, why: &str) {
        let Some(key) = self.detach(id) else { return };
        let name = self.state.describe(key).1;
        if !matches!(reason, code::SUCCESS | code::SERVER_SHUTTING_DOWN | code::UNSPECIFIED_ERROR) {
            log::warn!("client {name:?} was disconnected: {why}");
        } else if self.config.connection_messages {
            log::info!("client {name:?} disconnected: {why}");
        }
        self.check_session(key);
    }

    /// Publishes the will of a session without a connection and ends it, when their times have come.
    pub(super) fn check_session(&mut self, id: QueueId) {
        let now = self.state.now;
        let Some(session) = self.state.sessions.get(&id) else { return };
        if session.connection.is_some() || session.bridge_name().is_some() {
            return;
        }
        let own = (session.expiry != FOR_EVER).then(|| Duration::from_secs(session.expiry.into()));
        let lifetime = [own, self.config.session_expiry].into_iter().flatten().min();
        let (away, delay) = (session.away(now), session.will.as_ref().map(|will| will.delay));
        if lifetime.is_some_and(|lifetime| away >= lifetime) {
            self.traffic.expired_sessions += u64::from(session.is_durable());
            return self.end_session(id);
        }
        if delay.is_some_and(|delay| away >= delay) {
            self.publish_will(id);
        }
        for time in [lifetime, delay].into_iter().flatten().filter(|time| *time > away) {
            earliest(&mut self.timer, now + (time - away));
        }
    }

    pub(super) fn publish_will(&mut self, id: QueueId) {
        let Some(will) = self.state.sessions.get_mut(&id).and_then(|session| session.will.take()) else {
            return;
        };
        let mut message = will.message.duplicate();
        message.expiry.iter_mut().for_each(|expiry| expiry.since = self.unix_time);
        if self.allows(id, Action::Write, &message.topic) {
            self.route_regardless(message, Some(id));
        } else {
            self.count_loss(Loss::Denied, id, 1);
        }
    }

    /// Ends a session that has no connection, with its messages.
    pub(super) fn end_session(&mut self, id: QueueId) {
        let Some(is_durable) = self.state.sessions.get(&id).map(|session| session.is_durable()) else {
            return;
        };
        for filter in self.state.filters(id) {
            self.remove_subscription(id, &filter);
        }
        self.publish_will(id);
        self.remove_queue(id);
        self.state.sessions.remove(&id);
        if is_durable {
            self.log.append(&Record::End(id));
            self.commit_soon();
        }
    }

    pub(super) fn remove_queue(&mut self, id: QueueId) {
        let lost = self.log.forget(id);
        self.count_loss(Loss::SessionEnded, id, lost);
        self.state.queues.remove(&id);
        self.blocked.remove(&id);
    }

    /// Whether the ACL lets a session, or any member of a group, read or write a topic. Bridges are not restricted.
    pub(super) fn allows(&self, id: QueueId, action: Action, topic: &str) -> bool {
        let Some(session) = self.state.sessions.get(&id) else {
            let mut members = self.state.queues.get(&id).into_iter().flat_map(|group| &group.members);
            return members.any(|member| self.allows(*member, action, topic));
        };
        if session.bridge_name().is_some() {
            return true;
        }
        if action == Action::Write && is_reserved(topic) {
            return false;
        }
        // If its listener is gone, a session's messages are checked when it connects to another.
        let by_listener = |access: &Access| access.allows(session.identity(), action, topic);
        let connection = session.connection.and_then(|connection| self.connections.get(&connection));
        // The session may have subscribed through a listener with another mount point.
        let mount_point = connection.map_or("", |connection| self.mount_point(connection.role));
        if action == Action::Read && topic.strip_prefix(mount_point).is_none_or(str::is_empty) {
            return false;
        }
        self.access_of(connection.map(|connection| connection.role), session.port)
            .map_or(action == Action::Read, by_listener)
    }

    /// The rules of a connection's listener, or else of the first listener with the port.
    pub(super) fn access_of(&self, role: Option<Role>, port: u16) -> Option<&Access> {
        match role {
            Some(Role::Client(listener)) => self.access.get(listener),
            _ => self.access.get(self.config.listeners.iter().position(|listener| listener.port == port)?),
        }
    }
}

/// Clients cannot publish the broker's own topics, except the state that another broker's bridge reports.
fn is_reserved(topic: &str) -> bool {
    let is_state = topic.starts_with("$SYS/broker/connection/") && topic.ends_with("/state");
    let is_system = topic == "$SYS" || topic.starts_with("$SYS/");
    super::is_shared(topic) || (is_system && !is_state)
}
