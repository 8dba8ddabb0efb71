//! `inputs.opcua_listener`: subscribes to the changes of nodes and to events.
//!
//! The handle of a monitored item is the index of its events, or that of its node after all events. Nodes come last,
//! because browsing may add some.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use opcua_types::{
    AttributeId, ContentFilter, ContentFilterElement, EventFilter, ExtensionObject, FilterOperator,
    LiteralOperand, MonitoredItemCreateRequest, MonitoringMode, MonitoringParameters, NodeId, ObjectTypeId,
    QualifiedName, ReadValueId, SimpleAttributeOperand,
};

use sampan_telegraf::requests::Requests;

use super::item::Item;
use super::{Subject, Work};
use crate::map::{Events, Listening, Monitoring, Timestamp};
use crate::reading;
use crate::ua::{
    Content, Notification, Result, Scalar, Session, Subscription, Value, milliseconds, status_name,
};

/// How often quiet items are checked, and those that the server has refused are tried again. A controller that is starting
/// lacks its nodes.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How many requests for items are held in memory at a time.
const ITEMS_AT_ONCE: usize = 500;
/// A server that relays another device may answer a listener's reads with what it has sampled within this time.
const MAX_AGE: Duration = Duration::from_secs(5);
/// The type of the event that takes the place of those that a full queue has dropped.
const OVERFLOW_EVENT: &str = "i=3035";

const CHANGES_DROPPED: &str =
    "the server has dropped changes from a full queue; raise queue_size in monitoring_params";
const EVENTS_DROPPED: &str =
    "the server has dropped events from a full queue; raise queue_size of the events";
const MESSAGES_LOST: &str =
    "notifications were lost on their way, and the server cannot repeat them; check the link to the server";

/// A subscription with its items. It outlasts a connection if the session does.
pub(super) struct Listener {
    pub(super) subscription: Subscription,
    /// By their handles.
    pub(super) items: Vec<Item>,
    /// Whether items are being created or deleted, so that the server's may differ from these.
    pub(super) is_changing: bool,
    /// Until when quiet items are not checked.
    pub(super) unchecked_until: Instant,
}

impl Listener {
    pub(super) fn resume(&mut self) {
        self.subscription.resume();
    }

    /// Whether it is worth a resumed session. One that has not responded since the last outage may never do so.
    pub(super) fn can_resume(&self) -> bool {
        !self.is_changing && self.subscription.seems_alive()
    }
}

impl Work<'_> {
    pub(super) async fn listen(
        &mut self,
        session: &mut Session,
        listening: &Listening,
        listener: &mut Option<Listener>,
    ) -> Result<Infallible> {
        let listener = match listener {
            Some(listener) => listener,
            None => listener.insert(self.subscribe(session, listening).await?),
        };
        session.max_age = MAX_AGE;
        let mut retry_at = Instant::now() + RETRY_INTERVAL;
        loop {
            // Otherwise a server whose subscriptions never respond would pass for working in each new session.
            if listener.subscription.seems_alive() {
                self.report_health();
                self.serve_requests(session, listener).await?;
            }
            let has_written = self.write_next(session).await?;
            // Further writes may be waiting.
            let deadline = if has_written { Instant::now() } else { retry_at };
            for notification in listener.subscription.next(session, deadline).await? {
                self.notify(notification, listener);
            }
            if listener.subscription.has_gap() {
                self.record_loss(MESSAGES_LOST);
            }
            if Instant::now() >= retry_at {
                self.discover(session).await?;
                session.read_namespaces().await?;
                self.delete_dead_items(session, listener).await?;
                self.monitor(session, listener, listening).await?;
                retry_at = Instant::now() + RETRY_INTERVAL;
            }
        }
    }

    async fn subscribe(&mut self, session: &mut Session, listening: &Listening) -> Result<Listener> {
        let subscription = Subscription::create(session, listening.interval).await?;
        let mut listener =
            Listener { subscription, items: Vec::new(), is_changing: false, unchecked_until: Instant::now() };
        // New items report their values by themselves.
        self.mailbox.borrow_mut().requests = Requests::default();
        self.monitor(session, &mut listener, listening).await?;
        // It comes last, so that it takes no node's place on a server with few items.
        listener.subscription.watch_clock(session).await?;
        Ok(listener)
    }

    /// Creates the items that the server does not have.
    async fn monitor(
        &mut self,
        session: &mut Session,
        listener: &mut Listener,
        listening: &Listening,
    ) -> Result<()> {
        listener.items.resize_with(self.handle_count(), Item::default);
        let lacking = listener.items.iter().enumerate().filter(|(_, item)| item.id.is_none());
        let mut handles = Vec::from_iter(lacking.map(|(handle, _)| handle));
        // On a server with few items, nodes have priority.
        let event_count = handles.partition_point(|handle| *handle < listening.events.len());
        handles.rotate_left(event_count);

        listener.is_changing = true;
        for handles in handles.chunks(ITEMS_AT_ONCE) {
            let mut requests = Vec::new();
            for handle in handles {
                match self.item(*handle, session) {
                    Ok(request) => requests.push(request),
                    Err(error) => self.set_error(self.subject(*handle), Some(error)),
                }
            }
            let results = listener.subscription.monitor(session, &requests, listening.batch_size).await?;
            for (request, (status, id)) in requests.iter().zip(results) {
                let handle = request.requested_parameters.client_handle as usize;
                self.set_error(self.subject(handle), status.is_bad().then(|| status_name(status)));
                if !status.is_bad()
                    && let Some(item) = listener.items.get_mut(handle)
                {
                    *item = Item::created(id);
                }
            }
        }
        listener.is_changing = false;
        Ok(())
    }

    fn handle_count(&self) -> usize {
        self.input.events().len() + self.node_count()
    }

    pub(super) fn node_index(&self, handle: usize) -> Option<usize> {
        handle.checked_sub(self.input.events().len())
    }

    fn subject(&self, handle: usize) -> Subject {
        self.node_index(handle).map_or(Subject::Events(handle), Subject::Node)
    }

    pub(super) fn events(&self, handle: usize) -> Option<&Events> {
        self.input.events().get(handle)
    }

    fn item(
        &self,
        handle: usize,
        session: &Session,
    ) -> std::result::Result<MonitoredItemCreateRequest, String> {
        if let Some(events) = self.events(handle) {
            let notifier =
                ReadValueId::new(events.notifier.resolve(session.namespaces())?, AttributeId::EventNotifier);
            let filter = event_filter(events, &events.event_type.resolve(session.namespaces())?);
            return Ok(request(handle, notifier, &events.monitoring, ExtensionObject::from_message(filter)));
        }
        let node =
            self.node_index(handle).and_then(|index| self.node(index)).ok_or("the node is not in the map")?;
        let value = ReadValueId::new(node.address.resolve(session.namespaces())?, AttributeId::Value);
        let filter =
            node.monitoring.filter.clone().map_or_else(ExtensionObject::null, ExtensionObject::from_message);
        Ok(request(handle, value, &node.monitoring, filter))
    }

    fn notify(&mut self, notification: Notification, listener: &mut Listener) {
        match notification {
            Notification::Change(handle, sample) => {
                if sample.status.overflow() {
                    self.record_loss(CHANGES_DROPPED);
                }
                let Some(index) = self.node_index(handle as usize) else { return };
                let Some(item) = listener.items.get_mut(handle as usize) else { return };
                item.report(&sample);
                self.publish_sample(index, &sample);
            }
            Notification::Event(handle, values) => {
                let Some(events) = self.events(handle as usize) else { return };
                if values.get(events.fields.len()).is_some_and(is_overflow_type) {
                    return self.record_loss(EVENTS_DROPPED);
                }
                let mut converted = reading::of_event(self.input, events, &values, self.now());
                if let Some(reading) = &mut converted.reading {
                    reading.unix = match self.input.style.timestamp {
                        // The events of several sections may be of one series.
                        Timestamp::Gather => self.instants.of_arrival(Subject::Events(0), reading.unix),
                        _ => self.instants.of_event(reading.unix),
                    };
                }
                self.publish(self.subject(handle as usize), converted);
            }
        }
    }

    fn record_loss(&self, loss: &'static str) {
        let former = self.mailbox.borrow_mut().loss.replace((loss, Instant::now()));
        if former.is_none_or(|(former, _)| former != loss) {
            log::warn!("{}: {loss}", self.input.topic);
        }
    }
}

fn is_overflow_type(value: &Value) -> bool {
    matches!(&value.content, Content::Scalar(Scalar::Text(id)) if id.trim_start_matches("ns=0;") == OVERFLOW_EVENT)
}

fn request(
    handle: usize,
    what: ReadValueId,
    monitoring: &Monitoring,
    filter: ExtensionObject,
) -> MonitoredItemCreateRequest {
    MonitoredItemCreateRequest {
        item_to_monitor: what,
        monitoring_mode: MonitoringMode::Reporting,
        requested_parameters: MonitoringParameters {
            client_handle: handle as u32,
            sampling_interval: milliseconds(monitoring.sampling_interval),
            filter,
            queue_size: monitoring.queue_size,
            discard_oldest: monitoring.discards_oldest,
        },
    }
}

fn event_filter(events: &Events, event_type: &NodeId) -> EventFilter {
    let field = |path: &[QualifiedName]| SimpleAttributeOperand {
        type_definition_id: event_type.clone(),
        browse_path: Some(path.to_vec()),
        attribute_id: AttributeId::Value as u32,
        ..SimpleAttributeOperand::default()
    };
    let mut conditions = Vec::new();
    if !events.source_names.is_empty() {
        let mut operands = vec![ExtensionObject::from_message(field(&[QualifiedName::new(0, "SourceName")]))];
        let literal =
            |name: &String| ExtensionObject::from_message(LiteralOperand { value: name.as_str().into() });
        operands.extend(events.source_names.iter().map(literal));
        conditions.push(ContentFilterElement {
            filter_operator: FilterOperator::InList,
            filter_operands: Some(operands),
        });
    }
    let mut fields = Vec::from_iter(events.fields.iter().map(|(_, path)| field(path)));
    // Only its type tells an overflow from the events that were asked for.
    fields.push(SimpleAttributeOperand {
        type_definition_id: ObjectTypeId::BaseEventType.into(),
        ..field(&[QualifiedName::new(0, "EventType")])
    });
    EventFilter { select_clauses: Some(fields), where_clause: ContentFilter { elements: Some(conditions) } }
}
