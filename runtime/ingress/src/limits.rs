//! Limits the requests of each client of an ingress on this node: by rate, and how many are in progress at once.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use parking_lot::Mutex;
use sampan_client::ObjectKey;

/// How many clients are tracked. Beyond that, those without a request in progress are forgotten.
const MAX_CLIENTS: usize = 4096;

/// An ingress's limits for each client; 0 is no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Requests a second.
    pub per_second: u32,
    /// Requests a minute.
    pub per_minute: u32,
    /// Requests in progress.
    pub at_once: usize,
    /// A client may be ahead of a rate by this many periods.
    pub burst_multiplier: u16,
    /// The clients without limits.
    pub exempt: Vec<IpNet>,
}

impl Default for Limits {
    fn default() -> Self {
        Self { per_second: 0, per_minute: 0, at_once: 0, burst_multiplier: 5, exempt: Vec::new() }
    }
}

/// Counts a request as in progress until it is dropped.
pub(super) struct Permit(#[expect(dead_code, reason = "its references are counted")] Option<Arc<()>>);

struct Usage {
    /// For each of the two rates, when the client's requests so far are paid for.
    paid_at: [Instant; 2],
    in_progress: Arc<()>,
}

impl Usage {
    fn in_progress(&self) -> usize {
        Arc::strong_count(&self.in_progress) - 1
    }
}

/// The usage of the clients of all ingresses.
#[derive(Default)]
pub(super) struct Limiter(Mutex<HashMap<(ObjectKey, IpAddr), Usage>>);

impl Limiter {
    /// Counts a request; `None` if it exceeds a limit.
    pub(super) fn admit(
        &self,
        ingress: &ObjectKey,
        limits: &Limits,
        client: IpAddr,
        now: Instant,
    ) -> Option<Permit> {
        let is_unlimited = (limits.per_second, limits.per_minute, limits.at_once) == (0, 0, 0);
        if is_unlimited || limits.exempt.iter().any(|range| range.contains(&client)) {
            return Some(Permit(None));
        }
        let (key, mut clients) = ((ingress.clone(), client), self.0.lock());
        if clients.len() >= MAX_CLIENTS && !clients.contains_key(&key) {
            clients.retain(|_, usage| usage.in_progress() > 0 || usage.paid_at.iter().any(|at| *at > now));
            if clients.len() >= MAX_CLIENTS / 2 {
                clients.retain(|_, usage| usage.in_progress() > 0);
            }
        }
        let usage =
            clients.entry(key).or_insert_with(|| Usage { paid_at: [now; 2], in_progress: Arc::default() });
        if limits.at_once > 0 && usage.in_progress() >= limits.at_once {
            return None;
        }
        let charge = |paid_at: Instant, rate: u32, period: Duration| {
            let Some(cost) = period.checked_div(rate) else { return Some(now) };
            (paid_at <= now + period * limits.burst_multiplier.into()).then(|| paid_at.max(now) + cost)
        };
        let [second, minute] = usage.paid_at;
        usage.paid_at = [
            charge(second, limits.per_second, Duration::from_secs(1))?,
            charge(minute, limits.per_minute, Duration::from_secs(60))?,
        ];
        Some(Permit(Some(Arc::clone(&usage.in_progress))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(limiter: &Limiter, limits: &Limits, client: u32, now: Instant) -> Option<Permit> {
        limiter.admit(&ObjectKey::new("ns", "i"), limits, IpAddr::V4(client.into()), now)
    }

    #[test]
    fn a_client_gets_its_burst_and_then_its_rate() {
        for (limits, period) in [
            (Limits { per_second: 2, ..Limits::default() }, Duration::from_secs(1)),
            (Limits { per_minute: 2, per_second: 100, ..Limits::default() }, Duration::from_secs(60)),
        ] {
            let (limiter, now) = (Limiter::default(), Instant::now());
            let admitted = |client, at| (0..50).filter_map(|_| admit(&limiter, &limits, client, at)).count();
            assert_eq!([admitted(1, now), admitted(2, now), admitted(1, now + period)], [11, 11, 2]);
        }
    }

    #[test]
    fn requests_in_progress_are_limited_except_for_exempt_clients() {
        let limits = Limits { at_once: 1, exempt: vec!["0.0.0.9/32".parse().unwrap()], ..Limits::default() };
        let (limiter, now) = (Limiter::default(), Instant::now());
        let permits = [1, 1, 9, 9].map(|client| admit(&limiter, &limits, client, now));
        assert_eq!(permits.each_ref().map(Option::is_some), [true, false, true, true]);
        drop(permits);
        assert!(admit(&limiter, &limits, 1, now).is_some());
    }

    #[test]
    fn the_number_of_tracked_clients_is_bounded() {
        let (limiter, now) = (Limiter::default(), Instant::now());
        let limits = Limits { per_minute: 1, ..Limits::default() };
        assert!((0..20_000).all(|client| admit(&limiter, &limits, client, now).is_some()));
        assert!(limiter.0.lock().len() <= MAX_CLIENTS);
    }
}
