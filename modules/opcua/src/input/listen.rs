//! `inputs.opcua_listener`: subscribes to the changes of nodes and to events.
//!
//! The handle of a monitored item is the index of its events, or that of its node after all events. Nodes come last,
//! because browsing may add some.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use opcua_types::{
    AttributeId, ContentFilter, ContentFilterElement, EventFilter, ExtensionObject, FilterOperator,
    LiteralOperand, MonitoredItemCreateRequest, MonitoringMode, MonitoringParameters, NodeId, QualifiedName,
    ReadValueId, SimpleAttributeOperand,
};

use super::{Subject, Work};
use crate::map::{Events, Listening, Monitoring};
use crate::reading;
use crate::ua::{Notification, Result, Session, Subscription, milliseconds, status_name};

/// How often the items that the server has refused are tried again. A controller that is starting lacks its nodes.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How many requests for items are held in memory at a time.
const ITEMS_AT_ONCE: usize = 500;

impl Work<'_> {
    pub(super) async fn listen(
        &mut self,
        session: &mut Session,
        listening: &Listening,
    ) -> Result<Infallible> {
        let mut subscription = Subscription::create(session, listening.interval).await?;
        let mut all: Vec<_> = (0..self.handle_count()).collect();
        // On a server with few items, nodes have priority.
        all.rotate_left(listening.events.len());
        let mut refused = self.monitor(session, &mut subscription, &all, listening).await?;
        // It comes last, so that it takes no node's place on a server with few items.
        subscription.watch_clock(session).await?;
        let mut retry_at = Instant::now() + RETRY_INTERVAL;
        let mut has_overflowed = false;
        loop {
            // Otherwise a server whose subscriptions never respond would pass for working in each new session.
            if subscription.seems_alive() {
                self.report_health();
            }
            let has_written = self.write_next(session).await?;
            // Further writes may be waiting.
            let deadline = if has_written { Instant::now() } else { retry_at };
            for notification in subscription.next(session, deadline).await? {
                if !has_overflowed && notification.follows_overflow() {
                    has_overflowed = true;
                    log::warn!("{}: the server has dropped changes; raise queue_size", self.input.topic);
                }
                self.notify(notification);
            }
            if Instant::now() >= retry_at {
                let known = self.handle_count();
                self.discover(session).await?;
                refused.extend(known..self.handle_count());
                if !refused.is_empty() {
                    session.read_namespaces().await?;
                    refused = self.monitor(session, &mut subscription, &refused, listening).await?;
                }
                retry_at = Instant::now() + RETRY_INTERVAL;
            }
        }
    }

    /// Creates the items with these handles, and returns the handles of those that could not be created.
    async fn monitor(
        &mut self,
        session: &mut Session,
        subscription: &mut Subscription,
        handles: &[usize],
        listening: &Listening,
    ) -> Result<Vec<usize>> {
        let mut refused = Vec::new();
        for handles in handles.chunks(ITEMS_AT_ONCE) {
            let mut items = Vec::new();
            for handle in handles {
                match self.item(*handle, session) {
                    Ok(item) => items.push(item),
                    Err(error) => {
                        self.set_error(self.subject(*handle), Some(error));
                        refused.push(*handle);
                    }
                }
            }
            let statuses = subscription.monitor(session, &items, listening.batch_size).await?;
            for (item, status) in items.iter().zip(statuses) {
                let handle = item.requested_parameters.client_handle as usize;
                self.set_error(self.subject(handle), status.is_bad().then(|| status_name(status)));
                if status.is_bad() {
                    refused.push(handle);
                }
            }
        }
        Ok(refused)
    }

    fn handle_count(&self) -> usize {
        self.input.events().len() + self.node_count()
    }

    fn node_index(&self, handle: usize) -> Option<usize> {
        handle.checked_sub(self.input.events().len())
    }

    fn subject(&self, handle: usize) -> Subject {
        self.node_index(handle).map_or(Subject::Events(handle), Subject::Node)
    }

    fn events(&self, handle: usize) -> Option<&Events> {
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

    fn notify(&mut self, notification: Notification) {
        match notification {
            Notification::Change(handle, sample) => {
                let Some(index) = self.node_index(handle as usize) else { return };
                self.publish_sample(index, &sample);
            }
            Notification::Event(handle, values) => {
                let Some(events) = self.events(handle as usize) else { return };
                let converted = reading::of_event(self.input, events, &values, self.now());
                self.publish(self.subject(handle as usize), converted);
            }
        }
    }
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
    EventFilter {
        select_clauses: Some(events.fields.iter().map(|(_, path)| field(path)).collect()),
        where_clause: ContentFilter { elements: Some(conditions) },
    }
}
