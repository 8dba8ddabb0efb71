//! Requests to the receiver of one signal, and the pauses between retries.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, DATE, HOST, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use http_body_util::Full;
use sampan_http::BodyError;
use sampan_http::client::Http1;
use sampan_http::connect::{Connector, Scheme};
use sampan_meter::{Meter, Policy, Use};
use sampan_util::error::chain;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::config::{Endpoint, Protocol, Signal};
use crate::{otlp, spool};

/// Upper estimates of the bytes on the wire: for opening and closing a connection, and for the fixed headers of a
/// request together with its response.
const TCP_COST: u64 = 500;
const TLS_COST: u64 = 7_000;
const REQUEST_COST: u64 = 1_000;
/// How much of a response is read.
const MAX_RESPONSE: u64 = 4096;
/// A connection that was idle for longer is not used again: a NAT may have forgotten it.
const MAX_IDLE: Duration = Duration::from_secs(90);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// The sizes of batches in bytes: the first, which passes a link of 32 kbit/s in less than half the default timeout, the
/// least and the largest.
pub(crate) const FIRST_BATCH: usize = 16 << 10;
pub(crate) const SMALLEST_BATCH: usize = 4 << 10;
pub(crate) const LARGEST_BATCH: usize = 64 << 10;
/// How long a request should occupy the link.
const BATCH_TIME: Duration = Duration::from_secs(5);
/// The timeout is extended by the time that a body takes at this speed, in bytes a second: one that ended a transfer which
/// makes progress would only make it begin again.
const SLOWEST_LINK: u32 = 2000;
/// How often a batch is sent to a receiver whose error may be caused by the batch itself.
const MAX_SERVER_ERRORS: u32 = 10;

/// The pauses after failures where bytes are free.
const PAUSES: Policy = Policy::doubling(Duration::from_secs(1), Duration::from_secs(60)).in_memory();

/// The result of a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The receiver took the batch, except for this many records.
    Accepted { rejected: u64 },
    /// The receiver will never take the batch.
    Refused(StatusCode),
    /// The batch must be sent again when the sender is ready.
    Retry,
}

pub(crate) struct Sender {
    endpoint: Endpoint,
    connector: Option<Connector>,
    connection: Option<Connection>,
    meter: Meter,
    /// The key of the back-off. Another receiver or token has another.
    key: String,
    is_failing: bool,
    batch_size: usize,
    server_errors: u32,
}

struct Connection {
    requests: Http1,
    used: Instant,
    _driver: AbortOnDropHandle<()>,
}

impl Sender {
    pub(crate) fn new(endpoint: Endpoint, signal: Signal, meter: Meter) -> Self {
        let mut hash = crc32fast::Hasher::new();
        hash.update(endpoint.path.as_bytes());
        endpoint.headers.values().for_each(|value| hash.update(value.as_bytes()));
        let key = format!("otlp {signal:?} {} {:08x}", endpoint.origin, hash.finalize());
        let (connector, connection) = (None, None);
        Self {
            endpoint,
            connector,
            connection,
            meter,
            key,
            is_failing: false,
            batch_size: FIRST_BATCH,
            server_errors: 0,
        }
    }

    /// The size of a batch that fits the link.
    pub(crate) fn batch_size(&self) -> usize {
        self.batch_size
    }

    /// Whether the pause after a failure is over.
    pub(crate) fn is_ready(&self) -> bool {
        self.meter.retries().remaining(&self.key).is_zero()
    }

    /// The body of the request for a batch; `None` if the batch is damaged.
    pub(crate) fn encode(&self, signal: Signal, batch: &[u8]) -> Option<Vec<u8>> {
        let body = otlp::body(signal, self.endpoint.protocol, batch)?;
        if self.endpoint.gzip { spool::gzip(&body).ok() } else { Some(body) }
    }

    /// The most that a request costs on the wire, including a new connection.
    pub(crate) fn max_cost(&self, body: usize) -> u64 {
        self.connection_cost() + self.request_cost(body)
    }

    fn connection_cost(&self) -> u64 {
        if self.endpoint.origin.scheme == Scheme::Https { TCP_COST + TLS_COST } else { TCP_COST }
    }

    /// A tenth is added for the headers of packets and their acknowledgements.
    fn request_cost(&self, body: usize) -> u64 {
        let headers = self.endpoint.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
        let bytes = (body + self.endpoint.path.len() + headers.sum::<usize>()) as u64;
        bytes + bytes / 10 + REQUEST_COST
    }

    /// Sends a request, unless `abort` interrupts it. Returns its outcome and its cost in bytes.
    pub(crate) async fn send(&mut self, body: Vec<u8>, abort: &CancellationToken) -> (Outcome, u64) {
        let (mut cost, size, begun) = (0, body.len(), Instant::now());
        let timeout = self.endpoint.timeout + Duration::from_secs(size as u64 / u64::from(SLOWEST_LINK));
        let exchange = Box::pin(tokio::time::timeout(timeout, self.exchange(body, &mut cost)));
        let result = abort.run_until_cancelled(exchange).await;
        let outcome = match result {
            Some(Ok(Ok((head, body)))) => self.outcome(head.status, &head.headers, &body, cost),
            Some(Ok(Err(error))) => self.failed(&chain(&*error), None, cost),
            Some(Err(_)) => self.failed(&format!("no response within {timeout:?}"), None, cost),
            None => Outcome::Retry,
        };
        let took = matches!(outcome, Outcome::Accepted { .. }).then(|| begun.elapsed());
        self.batch_size = next_batch_size(self.batch_size, size, took);
        self.meter.record(Use::Telemetry, cost);
        (outcome, cost)
    }

    fn outcome(&mut self, status: StatusCode, headers: &HeaderMap, body: &[u8], cost: u64) -> Outcome {
        // Refused credentials say nothing about the batch, and may be renewed.
        let is_transient = matches!(status.as_u16(), 401 | 403 | 407 | 408 | 429 | 502..=504);
        if !is_transient {
            self.server_errors = if status.is_server_error() { self.server_errors + 1 } else { 0 };
        }
        if is_transient || (1..MAX_SERVER_ERRORS).contains(&self.server_errors) {
            return self.failed(&format!("the receiver responded with {status}"), retry_after(headers), cost);
        }
        self.server_errors = 0;
        if !status.is_success() {
            return Outcome::Refused(status);
        }
        self.meter.retries().succeeded(&self.key);
        if std::mem::take(&mut self.is_failing) {
            tracing::info!(endpoint = %self.endpoint.origin, path = self.path(), "OTLP export works again");
        }
        Outcome::Accepted { rejected: otlp::rejected(self.endpoint.protocol, body).unwrap_or(0) }
    }

    fn failed(&mut self, error: &str, retry_after: Option<Duration>, cost: u64) -> Outcome {
        let policy = if self.meter.is_frugal() { frugal_pauses(cost) } else { PAUSES };
        self.meter.retries().failed(&self.key, policy);
        self.meter.retries().postpone(&self.key, retry_after.unwrap_or_default());
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::warn!(endpoint = %self.endpoint.origin, path = self.path(), error, "OTLP export failed; retrying");
        }
        Outcome::Retry
    }

    /// The path without the query, which may have a key.
    fn path(&self) -> &str {
        self.endpoint.path.split('?').next().unwrap_or_default()
    }

    async fn exchange(
        &mut self,
        body: Vec<u8>,
        cost: &mut u64,
    ) -> Result<(http::response::Parts, Bytes), BodyError> {
        let kept = self
            .connection
            .take()
            .filter(|kept| !kept.requests.is_closed() && kept.used.elapsed() < MAX_IDLE);
        let mut connection = match kept {
            Some(connection) => connection,
            None => self.connect(cost).await?,
        };
        connection.requests.ready().await?;
        *cost += self.request_cost(body.len());
        let (head, body) = connection.requests.send_request(self.request(body)?).await?.into_parts();
        // The status counts even if the body is too long or breaks off.
        let Ok(body) = sampan_util::bounded::collect(body, MAX_RESPONSE).await else {
            *cost += MAX_RESPONSE;
            return Ok((head, Bytes::new()));
        };
        *cost += (body.len() as u64).saturating_sub(REQUEST_COST / 10);
        connection.used = Instant::now();
        self.connection = Some(connection);
        Ok((head, body))
    }

    async fn connect(&mut self, cost: &mut u64) -> Result<Connection, BodyError> {
        // After a failure the certificates are read again.
        let connector = match self.connector.take() {
            Some(connector) if !self.is_failing => connector,
            _ => self.endpoint.connector()?,
        };
        let stream = connector.connect(&self.endpoint.origin).await;
        self.connector = Some(connector);
        // Errors of the kind `Other` come before the TLS handshake. They are free, or an offline day would use the budget.
        if !stream.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Other) {
            *cost += self.connection_cost();
        }
        let (requests, driver) = sampan_http::client::http1(stream?).await?;
        let driver = sampan_util::spawn(async move { drop(driver.await) });
        Ok(Connection { requests, used: Instant::now(), _driver: AbortOnDropHandle::new(driver) })
    }

    fn request(&self, body: Vec<u8>) -> Result<Request<sampan_http::Body>, http::Error> {
        let content_type = match self.endpoint.protocol {
            Protocol::Protobuf => "application/x-protobuf",
            Protocol::Json => "application/json",
        };
        let mut request = Request::post(self.endpoint.path.as_str())
            .header(HOST, self.endpoint.origin.authority())
            .header(USER_AGENT, concat!("sampan/", env!("CARGO_PKG_VERSION")))
            .body(sampan_http::body(Full::new(Bytes::from(body))))?;
        let headers = request.headers_mut();
        headers.extend(self.endpoint.headers.clone());
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        if self.endpoint.gzip {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        Ok(request)
    }
}

/// The pauses where bytes cost money, after a failure that has wasted `cost` of them.
fn frugal_pauses(cost: u64) -> Policy {
    let longest = Policy::pause_for(cost).max(Duration::from_secs(900));
    Policy { growth: 300, ..Policy::doubling(Duration::from_secs(15), longest) }
}

/// The size of the next batch, after a body of `sent` bytes was accepted within `took`, or was not.
fn next_batch_size(size: usize, sent: usize, took: Option<Duration>) -> usize {
    let size = match took {
        None => SMALLEST_BATCH,
        Some(took) if took > BATCH_TIME => size / 2,
        // A small body says little about the link, unless it is compressed and took next to no time.
        Some(took)
            if took < BATCH_TIME / 2 && sent >= size / 2 || took < BATCH_TIME / 16 && sent >= size / 16 =>
        {
            size * 2
        }
        Some(_) => size,
    };
    size.clamp(SMALLEST_BATCH, LARGEST_BATCH)
}

/// The pause that a response requests. A date is compared with the response's own, because this clock may be wrong.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name: HeaderName| headers.get(name)?.to_str().ok();
    let date = |name: HeaderName| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text(name)?).ok();
    let pause = match text(RETRY_AFTER)?.trim().parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let now = date(DATE).unwrap_or_else(jiff::Timestamp::now);
            Duration::try_from(date(RETRY_AFTER)?.duration_since(now)).ok()?
        }
    };
    Some(pause.min(MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    fn sender() -> Sender {
        let endpoint = config(&[("ENDPOINT", "http://collector")]).unwrap().unwrap().logs.unwrap();
        Sender::new(endpoint, Signal::Logs, Meter::default())
    }

    #[test]
    fn batches_follow_the_speed_of_the_link() {
        for (bytes_per_second, expected) in [(500, 4 << 10), (4000, 16 << 10), (1_000_000, 64 << 10)] {
            for start in [SMALLEST_BATCH, LARGEST_BATCH] {
                let next = |size: usize, _| {
                    next_batch_size(size, size, Some(Duration::from_secs(size as u64) / bytes_per_second))
                };
                assert_eq!((0..10).fold(start, next), expected);
            }
        }
        assert_eq!(next_batch_size(LARGEST_BATCH, 100, None), SMALLEST_BATCH);
    }

    #[tokio::test(start_paused = true)]
    async fn a_receiver_that_always_fails_costs_a_capped_node_little() {
        for cost in [8_000, 80_000] {
            let (mut sender, mut time, mut bytes) = (sender(), Duration::ZERO, 0);
            let cap = Some(sampan_meter::Cap::Bytes(u64::MAX));
            sender.meter.set_annotated(sampan_meter::Plan { cap, reset_day: None });
            while time < Duration::from_secs(30 * 86_400) {
                assert_eq!(
                    sender.outcome(StatusCode::UNAUTHORIZED, &HeaderMap::new(), &[], cost),
                    Outcome::Retry
                );
                let pause = sender.meter.retries().remaining(&sender.key);
                tokio::time::advance(pause).await;
                (time, bytes) = (time + pause, bytes + cost);
            }
            assert!(bytes < 17_000_000, "{bytes}");
        }
    }

    #[test]
    fn only_transient_errors_are_retried_without_end() {
        for (status, retries) in
            [(200, 0), (400, 0), (413, 0), (500, 9), (401, 20), (403, 20), (429, 20), (503, 20)]
        {
            let (mut sender, status) = (sender(), StatusCode::from_u16(status).unwrap());
            let outcomes = (0..20).map(|_| sender.outcome(status, &HeaderMap::new(), &[], 0));
            assert_eq!(
                outcomes.take_while(|outcome| *outcome == Outcome::Retry).count(),
                retries,
                "{status}"
            );
        }
    }

    #[test]
    fn retry_after_sets_the_pause() {
        for value in ["120", "Sun, 06 Nov 1994 08:51:37 GMT"] {
            let mut headers = HeaderMap::new();
            headers.insert(DATE, HeaderValue::from_static("Sun, 06 Nov 1994 08:49:37 GMT"));
            headers.insert(RETRY_AFTER, HeaderValue::from_static(value));
            let mut sender = sender();
            sender.outcome(StatusCode::TOO_MANY_REQUESTS, &headers, &[], 0);
            assert!(sender.meter.retries().remaining(&sender.key) > Duration::from_secs(110), "{value}");
        }
    }
}
