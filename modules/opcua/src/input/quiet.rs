//! Reads the nodes of a listener that report no changes: to find dead items, and for consumers that ask for their values.

use std::time::{Duration, Instant};

use opcua_types::AttributeId;
use sampan_guest::mqtt::Message;
use sampan_telegraf::requests::Requests;

use super::Work;
use super::item::Item;
use super::listen::Listener;
use crate::map::Node;
use crate::ua::{Error, Result, Sample, Session};

/// How many values are held in memory at a time.
const NODES_AT_ONCE: usize = 200;
/// The pause of the checks after a read has timed out. Notifications wait while a read does.
const PAUSE_IF_SLOW: Duration = Duration::from_mins(10);

impl Work<'_> {
    /// Deletes the items whose nodes have changed without a notification, so that they are created anew.
    pub(super) async fn delete_dead_items(
        &mut self,
        session: &mut Session,
        listener: &mut Listener,
    ) -> Result<()> {
        if Instant::now() < listener.unchecked_until {
            return Ok(());
        }
        let mut quiet = Vec::new();
        for (handle, item) in listener.items.iter_mut().enumerate() {
            if !std::mem::take(&mut item.is_active) && item.id.is_some() {
                quiet.push(handle);
            }
        }
        let Listener { subscription, items, is_changing, unchecked_until } = listener;
        let mut dead = Vec::new();
        for handles in quiet.chunks(NODES_AT_ONCE) {
            let Some(samples) = self.read_nodes(session, handles).await? else {
                *unchecked_until = Instant::now() + PAUSE_IF_SLOW;
                break;
            };
            for (handle, sample) in samples {
                let Some((node, item)) = self.node_of(handle).zip(items.get_mut(handle)) else { continue };
                let patience = node.monitoring.sampling_interval + subscription.period();
                if item.is_dead(&sample, node.monitoring.hides_changes(), patience, subscription.drained_at) {
                    dead.push(handle);
                }
            }
        }
        if dead.is_empty() {
            return Ok(());
        }
        log::warn!(
            "{}: {} nodes have changed without a notification, and are subscribed anew",
            self.input.topic,
            dead.len()
        );
        // No read shows whether these nodes were created anew too.
        let is_doubtful =
            |handle: &usize| self.node_of(*handle).is_some_and(|node| node.monitoring.hides_changes());
        dead.extend(quiet.into_iter().filter(is_doubtful));
        // The same holds for sources of events. Only the standard's nodes certainly stay.
        for (handle, events) in self.input.events().iter().enumerate() {
            if !events.notifier.resolve(session.namespaces()).is_ok_and(|id| id.namespace == 0) {
                dead.push(handle);
            }
        }
        let ids = Vec::from_iter(dead.iter().filter_map(|handle| std::mem::take(items.get_mut(*handle)?).id));
        *is_changing = true;
        subscription.delete(session, &ids).await
    }

    /// Publishes the values that have not changed, if a consumer has asked for them.
    pub(super) async fn serve_requests(&mut self, session: &mut Session, listener: &Listener) -> Result<()> {
        let requests = self.mailbox.borrow().requests;
        if requests == Requests::default() {
            return Ok(());
        }
        let all = Vec::from_iter(0..listener.items.len());
        for handles in all.chunks(NODES_AT_ONCE) {
            for (handle, sample) in self.read_nodes(session, handles).await?.unwrap_or_default() {
                let has_filter = self.node_of(handle).is_some_and(|node| node.monitoring.hides_changes());
                // A value whose notification is on its way must not overtake the changes before it.
                let is_steady = |item: &Item| item.agrees_with(&sample, has_filter);
                if listener.items.get(handle).is_some_and(is_steady) {
                    self.repeat(handle, &sample, requests);
                }
            }
        }
        // A request lasts until it is served, also through an outage.
        let pending = &mut self.mailbox.borrow_mut().requests;
        pending.republish &= !requests.republish;
        pending.read &= !requests.read;
        Ok(())
    }

    fn repeat(&mut self, handle: usize, sample: &Sample, requests: Requests) {
        let Some(index) = self.node_index(handle) else { return };
        if requests.republish {
            return self.publish_sample(index, sample);
        }
        if let Some(json) =
            self.convert(index, sample).and_then(|value| value.into_json(&mut self.timestamps))
        {
            self.mailbox
                .borrow_mut()
                .current
                .push(Message::new(&self.outlet.current_topic, json.to_string()));
        }
    }

    fn node_of(&self, handle: usize) -> Option<&Node> {
        self.node(self.node_index(handle)?)
    }

    /// The values of the nodes among these handles, or `None` if the server is too slow with them. The subscription goes on
    /// then, and also if the server rejects the read.
    async fn read_nodes(
        &self,
        session: &mut Session,
        handles: &[usize],
    ) -> Result<Option<Vec<(usize, Sample)>>> {
        let resolve = |handle: &usize| {
            Some((*handle, self.node_of(*handle)?.address.resolve(session.namespaces()).ok()?))
        };
        let (handles, ids): (Vec<_>, Vec<_>) = handles.iter().filter_map(resolve).unzip();
        match session.read(&ids, AttributeId::Value).await {
            Ok(samples) => Ok(Some(handles.into_iter().zip(samples).collect())),
            Err(Error::Service(_)) => Ok(Some(Vec::new())),
            Err(Error::Timeout) => {
                // A server that relays a silent device is there all the same.
                session.ping().await?;
                log::warn!("{}: a read of {} subscribed nodes has timed out", self.input.topic, ids.len());
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
