//! Adapts the interval of a metered link's keep-alives to the NAT.
//!
//! A longer interval is never tried on the connection in use, because the server could not reach the node until the next
//! keep-alive. It is tried with a probe: another connection from another port.

use std::time::Duration;

use parking_lot::Mutex;

/// The intervals to choose from, each a little below a common timeout of NATs. A longer one would save little, and delay
/// the detection of dead nodes and crashed servers.
const STEPS: [Duration; 4] = [Duration::from_secs(15), SAFE, TCP_FIRST, Duration::from_secs(110)];
/// An interval that suits nearly every NAT.
const SAFE: Duration = Duration::from_secs(25);
/// NATs keep TCP connections longer, and their keep-alives cost more.
const TCP_FIRST: Duration = Duration::from_secs(50);
/// By how much a probe's silence exceeds the interval, so that a lost keep-alive can be repeated in time.
const MARGIN: Duration = Duration::from_secs(3);

/// What carries a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Quic,
    Tcp,
}

/// The current intervals of an endpoint.
#[derive(Debug)]
pub(crate) struct Intervals {
    configured: Option<Duration>,
    quic: Mutex<Duration>,
    tcp: Mutex<Duration>,
}

impl Intervals {
    /// A `configured` interval never changes.
    pub(crate) fn new(configured: Option<Duration>) -> Self {
        Self { configured, quic: Mutex::new(SAFE), tcp: Mutex::new(TCP_FIRST) }
    }

    fn of(&self, transport: Transport) -> &Mutex<Duration> {
        match transport {
            Transport::Quic => &self.quic,
            Transport::Tcp => &self.tcp,
        }
    }

    pub(crate) fn get(&self, transport: Transport) -> Duration {
        self.configured.unwrap_or_else(|| *self.of(transport).lock())
    }

    fn set(&self, transport: Transport, interval: Duration) {
        let before = std::mem::replace(&mut *self.of(transport).lock(), interval);
        if before != interval && self.configured.is_none() {
            tracing::info!(?transport, ?interval, "adapted the interval of keep-alives to the NAT");
        }
    }

    /// A new connection may pass another NAT, so it does not begin with a long interval.
    pub(crate) fn reconnected(&self, transport: Transport) {
        let first = if transport == Transport::Tcp { TCP_FIRST } else { SAFE };
        self.set(transport, self.get(transport).min(first));
    }

    /// The NAT has forgotten the connection between two keep-alives.
    pub(crate) fn forgotten(&self, transport: Transport) {
        let current = self.get(transport);
        let shorter = if current > SAFE || transport == Transport::Tcp { Some(SAFE) } else { below(current) };
        self.set(transport, shorter.unwrap_or(current));
    }

    /// Finds the longest interval that the NAT allows. `survives` tells whether a connection survives a silence; `None`
    /// if that could not be tested.
    pub(crate) async fn calibrate<F>(&self, transport: Transport, survives: impl Fn(Duration) -> F)
    where
        F: Future<Output = Option<bool>>,
    {
        if self.configured.is_some() {
            return;
        }
        let first = self.get(transport);
        for longer in STEPS.into_iter().filter(|step| *step > first) {
            if survives(longer + MARGIN).await != Some(true) {
                break;
            }
            self.set(transport, longer);
        }
        // A NAT that keeps the port when it forgets a connection is noticed only here.
        let mut current = self.get(transport);
        while current <= first
            && let Some(shorter) = below(current)
            && survives(current + MARGIN).await == Some(false)
        {
            self.set(transport, shorter);
            current = shorter;
        }
    }
}

fn below(interval: Duration) -> Option<Duration> {
    STEPS.into_iter().rfind(|step| *step < interval)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_interval_stays_below_the_timeout_of_the_nat() {
        let intervals = Intervals::new(None);
        // One after the other, as if the node moved between networks.
        for (timeout, interval) in [(30, 25), (60, 50), (600, 110), (120, 110), (60, 50), (20, 15), (5, 15)] {
            let survives = |silence: Duration| std::future::ready(Some(silence.as_secs() < timeout));
            intervals.calibrate(Transport::Quic, survives).await;
            assert_eq!(intervals.get(Transport::Quic).as_secs(), interval, "{timeout}");
        }
    }

    #[tokio::test]
    async fn a_failed_probe_and_a_configured_interval_change_nothing() {
        let intervals = Intervals::new(None);
        intervals.calibrate(Transport::Quic, |_| std::future::ready(None)).await;
        assert_eq!(intervals.get(Transport::Quic), SAFE);
        let configured = Intervals::new(Some(Duration::from_secs(40)));
        configured.forgotten(Transport::Quic);
        configured.calibrate(Transport::Quic, |_| std::future::ready(Some(true))).await;
        assert_eq!(configured.get(Transport::Quic).as_secs(), 40);
    }
}
