//! `inputs.opcua`: reads all nodes at an interval.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use opcua_types::{AttributeId, NodeId};

use super::{Subject, Work};
use crate::map::Polling;
use crate::ua::{Result, Sample, Session};

/// The nodes whose IDs are known in this session, with their indices.
#[derive(Default)]
struct Resolved {
    indices: Vec<usize>,
    ids: Vec<NodeId>,
}

impl Work<'_> {
    pub(super) async fn poll(&mut self, session: &mut Session, polling: &Polling) -> Result<Infallible> {
        let mut resolved = self.resolve(session);
        let mut due = Instant::now();
        let mut failures = 0;
        loop {
            match self.read_all(session, &resolved, polling).await {
                Ok(()) => {
                    failures = 0;
                    self.report_health();
                }
                Err(error) => {
                    failures += 1;
                    if failures >= polling.error_threshold || !error.leaves_connection() {
                        return Err(error);
                    }
                    for index in &resolved.indices {
                        self.set_error(Subject::Node(*index), Some(error.to_string()));
                    }
                    self.report_health();
                }
            }
            due = next_poll(due, polling.interval, Instant::now());
            self.wait(session, due).await?;
            self.discover(session).await?;
            // A server that is still starting adds its namespaces later.
            if resolved.ids.len() < self.node_count() {
                session.read_namespaces().await?;
                resolved = self.resolve(session);
            }
        }
    }

    fn resolve(&mut self, session: &Session) -> Resolved {
        let mut resolved = Resolved::default();
        for index in 0..self.node_count() {
            match self.node(index).map(|node| node.address.resolve(session.namespaces())) {
                Some(Ok(id)) => {
                    resolved.indices.push(index);
                    resolved.ids.push(id);
                }
                other => self.set_error(Subject::Node(index), other.and_then(std::result::Result::err)),
            }
        }
        resolved
    }

    /// Publishes the values of each request before the next one, so that a large poll needs no more memory than a small one.
    async fn read_all(
        &mut self,
        session: &mut Session,
        resolved: &Resolved,
        polling: &Polling,
    ) -> Result<()> {
        let mut done = 0;
        let mut retries = polling.retries;
        while let Some(rest @ [_, ..]) = resolved.ids.get(done..) {
            let samples: Vec<Sample> = match session.read_some(rest, AttributeId::Value).await {
                Err(error) if error.leaves_connection() && retries > 0 => {
                    log::warn!("{}: a read is repeated: {error}", self.input.topic);
                    retries -= 1;
                    self.wait(session, Instant::now() + polling.retry_pause).await?;
                    continue;
                }
                samples => samples?,
            };
            for (index, sample) in resolved.indices.iter().skip(done).zip(&samples) {
                self.publish_sample(*index, sample);
            }
            done += samples.len();
        }
        Ok(())
    }

    /// Carries out writes until this time.
    async fn wait(&mut self, session: &mut Session, until: Instant) -> Result<()> {
        loop {
            let has_written = self.write_next(session).await?;
            if Instant::now() >= until {
                return Ok(());
            }
            if !has_written {
                session.idle(until).await?;
            }
        }
    }
}

/// The time of the next poll. Those that a slow one has missed are left out.
fn next_poll(last: Instant, interval: Duration, now: Instant) -> Instant {
    let late = now.saturating_duration_since(last).as_nanos() % interval.as_nanos().max(1);
    now.max(last) + (interval - Duration::from_nanos(late as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_keep_their_rhythm_and_are_not_made_up_for() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(
            [0, 3, 10, 37].map(|now| next_poll(start, Duration::from_secs(10), at(now))),
            [10, 10, 20, 40].map(at)
        );
    }
}
