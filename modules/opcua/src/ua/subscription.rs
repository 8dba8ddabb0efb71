//! A subscription: its monitored items, the requests that fetch its notifications, and the watchdog against its silence.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use opcua_types::{
    AttributeId, CreateMonitoredItemsRequest, CreateSubscriptionRequest, DeleteMonitoredItemsRequest,
    MonitoredItemCreateRequest, MonitoringMode, MonitoringParameters, ObjectId, PublishRequest, ReadValueId,
    RepublishRequest, RequestHeader, StatusCode, SubscriptionAcknowledgement, TimestampsToReturn, VariableId,
};

use super::connection::Ticket;
use super::reader::{MAX_ELEMENTS, Reader};
use super::sequence::Sequence;
use super::session::results;
use super::{Error, Result, Sample, Session, Value, status_name};

/// The standard asks for at least three keep-alives in a subscription's lifetime.
const KEEP_ALIVES_IN_LIFETIME: u32 = 20;
/// The handle of the item that follows the server's clock. node-opcua takes `u32::MAX` for none, and reports it as 0.
const CLOCK: u32 = 1 << 30;
/// So many changes of the clock show that the server reports it. The first notification is only its initial value.
const CLOCK_CHANGES: u8 = 3;
/// The longest period that is taken from a server, so that sums of durations cannot overflow.
const MAX_PERIOD: Duration = Duration::from_hours(24 * 366);
/// The longest period for which the first response is awaited before the subscription counts as working.
const MAX_AWAITED_PERIOD: Duration = Duration::from_secs(30);

pub struct Subscription {
    id: u32,
    /// The longest time between two responses, by what the server has agreed to.
    period: Duration,
    ticket: Option<Ticket>,
    unacknowledged: Vec<u32>,
    /// The messages that were lost on their way, and that the server still has.
    missing: VecDeque<u32>,
    /// The notifications that wait for those.
    held: Vec<Notification>,
    /// When the server has last had no further notifications.
    pub drained_at: Instant,
    /// Whether the server has responded on the present connection.
    has_responded: bool,
    /// Since when a response is awaited.
    waiting_since: Option<Instant>,
    last_response: Instant,
    clock: Clock,
    sequence: Sequence,
}

/// Some servers go on with keep-alives when their sampling has stopped. Their clock then stops changing too.
struct Clock {
    changes: u8,
    last_change: Instant,
    /// The longest pause between two changes so far.
    longest_pause: Duration,
}

/// What a monitored item reports, with its handle.
#[derive(Debug, PartialEq)]
pub enum Notification {
    Change(u32, Sample),
    Event(u32, Vec<Value>),
}

impl Subscription {
    pub async fn create(session: &mut Session, interval: Duration) -> Result<Self> {
        let count = (session.keep_alive.div_duration_f64(interval) as u32).max(1);
        // It must outlast an outage for as long as its session does.
        let keep_alives =
            (session.lifetime.div_duration_f64(session.keep_alive) as u32).max(KEEP_ALIVES_IN_LIFETIME);
        let request = CreateSubscriptionRequest {
            request_header: session.connection.header(),
            requested_publishing_interval: milliseconds(interval),
            requested_lifetime_count: count.saturating_mul(keep_alives),
            requested_max_keep_alive_count: count,
            max_notifications_per_publish: session.batches.publish.size() as u32,
            publishing_enabled: true,
            priority: 0,
        };
        let ticket = session.connection.send(&request)?;
        let body = session.connection.response(ticket).await?;
        let mut reader = Reader::new(&body);
        let id = reader.get()?;
        let interval: f64 = reader.get()?;
        let _lifetime: u32 = reader.get()?;
        // Some servers count the intervals without notifications, and send the keep-alive after further ones.
        let intervals = f64::from(reader.get::<u32>()?) + 2.0;
        let period = Duration::try_from_secs_f64(interval * intervals / 1000.0)
            .map_err(|_| Error::malformed("the publishing interval is no duration"))?;
        Ok(Self::new(id, period.min(MAX_PERIOD)))
    }

    fn new(id: u32, period: Duration) -> Self {
        let now = Instant::now();
        Self {
            id,
            period,
            ticket: None,
            unacknowledged: Vec::new(),
            missing: VecDeque::new(),
            held: Vec::new(),
            drained_at: now,
            has_responded: false,
            waiting_since: None,
            last_response: now,
            clock: Clock { changes: 0, last_change: now, longest_pause: Duration::ZERO },
            sequence: Sequence::default(),
        }
    }

    /// Goes on in its resumed session. The request of the former connection is void, and the outage is no silence.
    pub fn resume(&mut self) {
        self.ticket = None;
        self.waiting_since = None;
        self.has_responded = false;
        self.clock.changes = 0;
    }

    /// Whether the server has responded on this connection, or may take too long with that to wait for it.
    pub fn seems_alive(&self) -> bool {
        self.has_responded || self.period > MAX_AWAITED_PERIOD
    }

    /// Whether a message is lost for good. The subscription then ends, once the later ones have been delivered.
    pub fn has_gap(&self) -> bool {
        self.sequence.has_gap
    }

    /// The longest time between two responses.
    pub fn period(&self) -> Duration {
        self.period
    }

    /// Deletes monitored items by their IDs. The server may have lost them already.
    pub async fn delete(&self, session: &mut Session, ids: &[u32]) -> Result<()> {
        for batch in ids.chunks(session.batches.monitor.size()) {
            let request = DeleteMonitoredItemsRequest {
                request_header: session.connection.header(),
                subscription_id: self.id,
                monitored_item_ids: Some(batch.to_vec()),
            };
            let ticket = session.connection.send(&request)?;
            session.connection.response(ticket).await?;
        }
        Ok(())
    }

    /// Creates monitored items, at most `batch_size` with one request, and returns the status and the ID of each.
    pub async fn monitor(
        &mut self,
        session: &mut Session,
        items: &[MonitoredItemCreateRequest],
        batch_size: usize,
    ) -> Result<Vec<(StatusCode, u32)>> {
        session.batches.monitor.limit(batch_size);
        let mut statuses = Vec::new();
        while let Some(rest @ [_, ..]) = items.get(statuses.len()..) {
            let batch = rest.get(..session.batches.monitor.size()).unwrap_or(rest);
            match self.monitor_batch(session, batch).await {
                Ok(more) => statuses.extend(more),
                Err(error) if session.batches.monitor.shrinks_after(&error, batch.len()) => {}
                Err(Error::Service(status @ StatusCode::BadTooManyMonitoredItems)) => {
                    statuses.resize(statuses.len() + batch.len(), (status, 0));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(statuses)
    }

    async fn monitor_batch(
        &self,
        session: &mut Session,
        items: &[MonitoredItemCreateRequest],
    ) -> Result<Vec<(StatusCode, u32)>> {
        let request = CreateMonitoredItemsRequest {
            request_header: session.connection.header(),
            subscription_id: self.id,
            timestamps_to_return: TimestampsToReturn::Both,
            items_to_create: Some(items.to_vec()),
        };
        let ticket = session.connection.send(&request)?;
        results(&session.connection.response(ticket).await?, items.len(), |reader| {
            let status = reader.get()?;
            let id = reader.get()?;
            let _sampling_interval: f64 = reader.get()?;
            let _queue_size: u32 = reader.get()?;
            let _filter_result = reader.extension_object()?;
            Ok((status, id))
        })
    }

    /// Adds the item for the server's clock. If the server refuses it, only its keep-alives are watched.
    pub async fn watch_clock(&mut self, session: &mut Session) -> Result<()> {
        let item = MonitoredItemCreateRequest {
            item_to_monitor: ReadValueId::new(
                VariableId::Server_ServerStatus_CurrentTime.into(),
                AttributeId::Value,
            ),
            monitoring_mode: MonitoringMode::Reporting,
            requested_parameters: MonitoringParameters {
                client_handle: CLOCK,
                sampling_interval: milliseconds(session.keep_alive),
                queue_size: 1,
                discard_oldest: true,
                ..MonitoringParameters::default()
            },
        };
        match self.monitor_batch(session, &[item]).await {
            Ok(_) | Err(Error::Service(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Waits for one turn of the loop, at most until the deadline, and returns the notifications that have arrived.
    pub async fn next(&mut self, session: &mut Session, deadline: Instant) -> Result<Vec<Notification>> {
        let received = self.receive(session, deadline).await;
        if let Err(error) = &received {
            // Otherwise the first values of the next subscription would be too large again.
            let batch = &session.batches.publish;
            batch.shrinks_after(error, batch.size());
        }
        received
    }

    async fn receive(&mut self, session: &mut Session, deadline: Instant) -> Result<Vec<Notification>> {
        if let Some(number) = self.missing.front() {
            let notifications = self.republish(session, *number).await?;
            self.missing.pop_front();
            return Ok(notifications);
        }
        if !self.held.is_empty() {
            return Ok(std::mem::take(&mut self.held));
        }
        // The message after the gap has been delivered. A new subscription brings the current values of all nodes.
        if self.sequence.has_gap {
            return Err(Error::Broken("the server has lost notifications of the subscription".into()));
        }
        let ticket = match self.ticket {
            Some(ticket) => ticket,
            None => self.request(session)?,
        };
        let patience = self.period + session.timeout();
        let silent_at = *self.waiting_since.get_or_insert_with(Instant::now) + patience;
        let mut response = session.connection.take(ticket);
        if response.is_none() {
            session.idle(deadline.min(silent_at)).await?;
            response = session.connection.take(ticket);
        }
        let now = Instant::now();
        if response.is_some() {
            self.ticket = None;
        }
        match response {
            Some(Ok(body)) => self.decode(&body, now)?,
            // A server may drop a request that has waited for long.
            None | Some(Err(Error::Service(StatusCode::BadTimeout))) => {}
            Some(Err(error)) => return Err(error),
        }
        if !self.missing.is_empty() {
            return Ok(Vec::new());
        }
        let notifications = std::mem::take(&mut self.held);
        if self.waiting_since.is_some() && now >= silent_at {
            return Err(Error::Broken("the subscription has gone silent".into()));
        }
        // While a backlog is worked off, the clock's change may be far behind in it.
        if notifications.is_empty() && self.clock.has_stopped(self.last_response, patience) {
            return Err(Error::Broken("the subscription has stopped reporting changes".into()));
        }
        Ok(notifications)
    }

    fn request(&mut self, session: &mut Session) -> Result<Ticket> {
        let acknowledge =
            |sequence_number| SubscriptionAcknowledgement { subscription_id: self.id, sequence_number };
        let request = PublishRequest {
            request_header: RequestHeader { timeout_hint: 0, ..session.connection.header() },
            subscription_acknowledgements: Some(self.unacknowledged.drain(..).map(acknowledge).collect()),
        };
        Ok(*self.ticket.insert(session.connection.send(&request)?))
    }

    /// Fetches a message again. If the server has dropped it meanwhile, that is a gap.
    async fn republish(&mut self, session: &mut Session, number: u32) -> Result<Vec<Notification>> {
        let request = RepublishRequest {
            request_header: session.connection.header(),
            subscription_id: self.id,
            retransmit_sequence_number: number,
        };
        let ticket = session.connection.send(&request)?;
        let message = match session.connection.response(ticket).await {
            Ok(body) => self.message(&mut Reader::new(&body), Instant::now())?,
            Err(Error::Service(_)) => (0, None),
            Err(error) => return Err(error),
        };
        match message {
            (own, Some(notifications)) if own == number => Ok(notifications),
            _ => {
                self.sequence.has_gap = true;
                Ok(Vec::new())
            }
        }
    }

    /// Takes the response to a request for notifications. They are held until the messages before them have been fetched.
    fn decode(&mut self, body: &[u8], now: Instant) -> Result<()> {
        let mut reader = Reader::new(body);
        if reader.get::<u32>()? != self.id {
            return Err(Error::malformed("it belongs to another subscription"));
        }
        let available = reader.array(Reader::get::<u32>)?;
        let has_more: bool = reader.get()?;
        let (number, notifications) = self.message(&mut reader, now)?;
        self.missing = self.sequence.record(number, notifications.is_some(), &available);
        // The next request is sent only when all of these have been delivered. An earlier acknowledgement may have been lost.
        self.unacknowledged = available.into_iter().filter(|other| *other < number).collect();
        self.unacknowledged.extend(notifications.is_some().then_some(number));
        self.held = notifications.unwrap_or_default();
        self.waiting_since = None;
        self.last_response = now;
        self.has_responded = true;
        if !has_more {
            self.drained_at = now;
        }
        Ok(())
    }

    /// The number and the notifications of a message. A keep-alive has none, and only announces the next number.
    fn message(&mut self, reader: &mut Reader<'_>, now: Instant) -> Result<(u32, Option<Vec<Notification>>)> {
        let number = reader.get()?;
        let _publish_time: i64 = reader.get()?;
        let lists = reader.array(|reader| {
            let (kind, body) = reader.extension_object()?;
            reader.inside(body, |reader| notifications(kind.as_u32(), reader))
        })?;
        if lists.is_empty() {
            return Ok((number, None));
        }
        // Each becomes a message, which takes far more memory than its bytes in the response.
        if lists.iter().map(Vec::len).sum::<usize>() > MAX_ELEMENTS {
            return Err(Error::Oversized);
        }
        let mut all: Vec<_> = lists.into_iter().flatten().collect();
        let count = all.len();
        all.retain(|notification| !matches!(notification, Notification::Change(CLOCK, _)));
        if all.len() < count {
            self.clock.record(now);
        }
        Ok((number, Some(all)))
    }
}

impl Clock {
    fn record(&mut self, now: Instant) {
        if self.changes > 0 {
            self.longest_pause = self.longest_pause.max(now - self.last_change);
        }
        self.changes = self.changes.saturating_add(1);
        self.last_change = now;
    }

    fn has_stopped(&self, last_response: Instant, patience: Duration) -> bool {
        self.changes >= CLOCK_CHANGES && last_response > self.last_change + 2 * self.longest_pause + patience
    }
}

fn notifications(kind: Option<u32>, reader: &mut Reader<'_>) -> Result<Vec<Notification>> {
    const CHANGES: u32 = ObjectId::DataChangeNotification_Encoding_DefaultBinary as u32;
    const EVENTS: u32 = ObjectId::EventNotificationList_Encoding_DefaultBinary as u32;
    const STATUS: u32 = ObjectId::StatusChangeNotification_Encoding_DefaultBinary as u32;
    match kind {
        Some(CHANGES) => reader.array(|reader| Ok(Notification::Change(reader.get()?, reader.sample()?))),
        Some(EVENTS) => {
            reader.array(|reader| Ok(Notification::Event(reader.get()?, reader.array(Reader::value)?)))
        }
        Some(STATUS) => Err(Error::Broken(format!(
            "the server has ended the subscription with {}",
            status_name(reader.get()?)
        ))),
        _ => Ok(Vec::new()),
    }
}

pub fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a response with lists of so many changes.
    fn decode(subscription: &mut Subscription, number: u32, lists: &[u32]) -> Result<usize> {
        let mut body =
            [&[0; 9][..], &number.to_le_bytes(), &[0; 8], &(lists.len() as u32).to_le_bytes()].concat();
        for count in lists {
            body.extend([1, 0, 0x2b, 3, 1]);
            body.extend((4 + 5 * count).to_le_bytes());
            body.extend(count.to_le_bytes());
            body.extend(vec![0; 5 * *count as usize]);
        }
        subscription.decode(&body, Instant::now()).map(|()| subscription.held.len())
    }

    fn subscription() -> Subscription {
        Subscription::new(0, Duration::from_secs(3))
    }

    #[test]
    fn the_notifications_of_a_response_are_limited_together() {
        assert_eq!(decode(&mut subscription(), 1, &[5000, 5000]), Ok(MAX_ELEMENTS));
        assert_eq!(decode(&mut subscription(), 1, &[5000, 5001]), Err(Error::Oversized));
    }

    #[test]
    fn a_clock_has_stopped_only_if_it_has_run_before() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let patience = Duration::from_secs(8);
        let mut clock = Clock { changes: 0, last_change: start, longest_pause: Duration::ZERO };
        for second in [30, 31, 36] {
            assert!(!clock.has_stopped(at(1000), patience));
            clock.record(at(second));
        }
        assert!(!clock.has_stopped(at(54), patience));
        assert!(clock.has_stopped(at(55), patience));
    }
}
