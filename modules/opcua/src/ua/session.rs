//! An active session: reading and writing, in requests of a size that the server takes.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use opcua_types::{
    AttributeId, DataValue, NodeId, ReadRequest, ReadValueId, StatusCode, TimestampsToReturn, VariableId,
    Variant, WriteRequest, WriteValue,
};

use super::connection::{Connection, Ticket};
use super::reader::Reader;
use super::{Content, Error, Result, Sample, Scalar, milliseconds};

/// The most nodes of one request.
const MAX_BATCH: usize = 500;
/// The longest time without a request. The server's absence shows no later than this and a timeout.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
const MIN_KEEP_ALIVE: Duration = Duration::from_millis(200);

pub struct Session {
    pub(super) connection: Connection,
    pub(super) batches: Rc<Batches>,
    /// How often the server must get a request.
    pub(super) keep_alive: Duration,
    /// For how long it lives without a request.
    pub(super) lifetime: Duration,
    /// Whether it is the session of the connection before, with its subscription.
    pub is_resumed: bool,
    /// How old a value may be that the server takes from its cache.
    pub max_age: Duration,
    last_read: Instant,
    namespaces: Vec<Option<String>>,
}

/// How many nodes a request may have. What was learnt outlasts the session, since some servers end the connection at a
/// request that is too large.
#[derive(Default)]
pub(super) struct Batches {
    pub read: Batch,
    pub browse: Batch,
    pub monitor: Batch,
    /// The notifications of one response.
    pub publish: Batch,
}

pub(super) struct Batch(Cell<usize>);

impl Default for Batch {
    fn default() -> Self {
        Self(Cell::new(MAX_BATCH))
    }
}

impl Batch {
    pub fn size(&self) -> usize {
        self.0.get()
    }

    pub fn limit(&self, size: usize) {
        self.0.set(self.size().min(size.max(1)));
    }

    /// Halves the size if a request for so many nodes was too large. Returns whether to try again at once.
    pub fn shrinks_after(&self, error: &Error, nodes: usize) -> bool {
        if !error.is_about_size() || nodes <= 1 {
            return false;
        }
        self.limit(nodes.div_ceil(2));
        log::info!("{error} for {nodes} nodes, so a request now has at most {}", self.size());
        error.leaves_connection()
    }
}

/// One result for each operation of a request.
pub(super) fn results<T>(
    body: &[u8],
    count: usize,
    result: impl FnMut(&mut Reader<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    let results = Reader::new(body).array(result)?;
    if results.len() != count {
        return Err(Error::malformed("it does not have one result for each node"));
    }
    Ok(results)
}

impl Session {
    pub(super) fn new(connection: Connection, batches: Rc<Batches>, lifetime: Duration) -> Self {
        let keep_alive = (lifetime / 3).clamp(MIN_KEEP_ALIVE, KEEP_ALIVE);
        Self {
            connection,
            batches,
            keep_alive,
            lifetime,
            is_resumed: false,
            max_age: Duration::ZERO,
            last_read: Instant::now(),
            namespaces: Vec::new(),
        }
    }

    /// Reads the server's limits and namespaces. The indices of namespaces may differ from one session to the next.
    pub async fn prepare(&mut self) -> Result<()> {
        let limits = [
            VariableId::Server_ServerCapabilities_OperationLimits_MaxNodesPerRead,
            VariableId::Server_ServerCapabilities_OperationLimits_MaxNodesPerBrowse,
            VariableId::Server_ServerCapabilities_OperationLimits_MaxMonitoredItemsPerCall,
        ];
        let samples = self.read(&limits.map(NodeId::from), AttributeId::Value).await?;
        let Batches { read, browse, monitor, .. } = &*self.batches;
        for (batch, sample) in [read, browse, monitor].into_iter().zip(samples) {
            if let Some(Scalar::Unsigned(limit @ 1..)) = sample.scalar() {
                batch.limit(usize::try_from(*limit).unwrap_or(MAX_BATCH));
            }
        }
        self.read_namespaces().await
    }

    pub async fn read_namespaces(&mut self) -> Result<()> {
        let sample = self.read_one(&VariableId::Server_NamespaceArray.into(), AttributeId::Value).await?;
        if let Content::Array(uris) = sample.value.content {
            let text = |uri| if let Scalar::Text(uri) = uri { Some(uri) } else { None };
            self.namespaces = uris.into_iter().map(text).collect();
        }
        Ok(())
    }

    /// The URIs of the namespaces with their indices.
    pub fn namespaces(&self) -> impl Iterator<Item = (u16, &str)> {
        (0..=u16::MAX).zip(&self.namespaces).filter_map(|(index, uri)| Some((index, uri.as_deref()?)))
    }

    pub fn timeout(&self) -> Duration {
        self.connection.timeout
    }

    /// Reads an attribute of the first nodes, as many as one request can take and at least one.
    pub async fn read_some(&mut self, nodes: &[NodeId], attribute: AttributeId) -> Result<Vec<Sample>> {
        loop {
            let batch = nodes.get(..self.batches.read.size()).unwrap_or(nodes);
            match self.read_batch(batch, attribute).await {
                Err(error) if self.batches.read.shrinks_after(&error, batch.len()) => {}
                // One value that is too large must not keep the others from being read.
                Err(error @ Error::Service(status)) if error.is_about_size() => {
                    return Ok(vec![Sample::bad(status)]);
                }
                result => return result,
            }
        }
    }

    pub async fn read(&mut self, nodes: &[NodeId], attribute: AttributeId) -> Result<Vec<Sample>> {
        let mut samples = Vec::new();
        while let Some(rest @ [_, ..]) = nodes.get(samples.len()..) {
            samples.extend(self.read_some(rest, attribute).await?);
        }
        Ok(samples)
    }

    pub async fn read_one(&mut self, node: &NodeId, attribute: AttributeId) -> Result<Sample> {
        let mut samples = self.read_some(std::slice::from_ref(node), attribute).await?;
        Ok(samples.pop().unwrap_or_default())
    }

    async fn read_batch(&mut self, nodes: &[NodeId], attribute: AttributeId) -> Result<Vec<Sample>> {
        let request = ReadRequest {
            request_header: self.connection.header(),
            max_age: milliseconds(self.max_age),
            timestamps_to_return: TimestampsToReturn::Both,
            nodes_to_read: Some(nodes.iter().map(|node| ReadValueId::new(node.clone(), attribute)).collect()),
        };
        let ticket = self.connection.send(&request)?;
        self.last_read = Instant::now();
        results(&self.connection.response(ticket).await?, nodes.len(), |reader| reader.sample())
    }

    /// Sends a write. It has only the value, because many servers refuse a status or a timestamp.
    pub fn send_write(&mut self, node: NodeId, value: Variant) -> Result<Ticket> {
        let write = WriteValue {
            node_id: node,
            attribute_id: AttributeId::Value as u32,
            value: DataValue { value: Some(value), ..DataValue::null() },
            ..WriteValue::default()
        };
        let request =
            WriteRequest { request_header: self.connection.header(), nodes_to_write: Some(vec![write]) };
        self.connection.send(&request)
    }

    /// The status with which the server has responded to a write.
    pub async fn write_status(&mut self, ticket: Ticket) -> Result<StatusCode> {
        let mut statuses = results(&self.connection.response(ticket).await?, 1, |reader| reader.get())?;
        Ok(statuses.pop().unwrap_or(StatusCode::BadUnexpectedError))
    }

    /// Waits for one turn of the loop, at most until the deadline, and keeps the session alive.
    pub async fn idle(&mut self, deadline: Instant) -> Result<()> {
        let due = self.last_read + self.keep_alive;
        if Instant::now() < due && !self.connection.has_unused_token {
            return self.connection.advance(deadline.min(due)).await;
        }
        self.ping().await
    }

    /// Shows that the server responds.
    pub async fn ping(&mut self) -> Result<()> {
        self.read_one(&VariableId::Server_ServerStatus_State.into(), AttributeId::Value).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_shrinks_only_after_an_error_about_its_size() {
        let batch = Batch::default();
        let too_many = Error::Service(StatusCode::BadTooManyOperations);
        assert!(!batch.shrinks_after(&Error::Timeout, 100));
        assert!(!batch.shrinks_after(&too_many, 1));
        assert_eq!(batch.size(), MAX_BATCH);
        assert!(batch.shrinks_after(&too_many, 101));
        assert_eq!(batch.size(), 51);
        // The connection has ended, so the new size is for the next one.
        assert!(!batch.shrinks_after(&Error::Oversized, 51));
        assert_eq!(batch.size(), 26);
    }
}
