//! An agent's part in its data plan: what its link has carried, the date by its servers' clocks, and the pauses that keep
//! an agent which is restarted again and again off the link.

use std::time::Duration;

use jiff::Timestamp;
use sampan_agent::LinkState;
use sampan_meter::{Meter, Policy, Usage, Use};
use sampan_transport::{Endpoint, Purpose, Role};
use tokio::sync::watch;

use sampan_process::components::Components;
use sampan_process::running::RunningServices;

/// The key of the back-off of runs that end early with a failure or a crash.
const STARTS: &str = "start";
const START_PAUSES: Policy = Policy::doubling(Duration::from_secs(1), Duration::from_secs(3600));
/// A run that lasts so long has not failed.
const STABLE_AFTER: Duration = Duration::from_secs(600);

/// Lets the meter count the link's traffic, and take the date from the servers once one was connected.
pub(super) fn attach(meter: &Meter, endpoint: &Endpoint, link: watch::Receiver<LinkState>) {
    let (counted, clock) = (endpoint.clone(), endpoint.clock().clone());
    meter.set_link(move || usage(&counted));
    meter.set_clock(move || {
        let now = Timestamp::now().saturating_add(sampan_agent::behind(clock.clock_skew())).ok();
        now.filter(|_| link.borrow().generation > 0)
    });
}

fn usage(endpoint: &Endpoint) -> Usage {
    let mut usage = Usage::default();
    for (purpose, bytes) in endpoint.payload(Role::Server) {
        let used_by = match purpose {
            Purpose::Api | Purpose::CompressedApi => Use::Api,
            Purpose::Node => Use::Commands,
            Purpose::Pod => Use::Pods,
            Purpose::Content => Use::Downloads,
            _ => Use::Link,
        };
        usage.add(used_by, bytes);
    }
    let all: u64 = endpoint.traffic(Role::Server).iter().map(|(_, bytes)| bytes.sent + bytes.received).sum();
    usage.add(Use::Link, all.saturating_sub(usage.total()));
    usage
}

/// How long this run must stay off the link, because those before it ended early. Its pods start meanwhile.
pub(super) fn start_pause(meter: &Meter) -> Duration {
    let pause = if meter.is_frugal() { meter.retries().remaining(STARTS) } else { Duration::ZERO };
    if pause.as_secs() > 0 {
        let (seconds, file) = (pause.as_secs(), meter.retries().path());
        tracing::warn!(seconds, ?file, "the last runs have ended early; pausing before connecting");
    }
    pause
}

/// Counts this run as failed from when it connects, after `pause`, until it is stable or [`record_stop`] is called.
pub(super) fn record_start(components: &mut Components, meter: &Meter, pause: Duration) {
    let meter = meter.clone();
    let record = async move {
        tokio::time::sleep(pause).await;
        if meter.is_frugal() {
            meter.retries().failed(STARTS, START_PAUSES);
        }
        tokio::time::sleep(STABLE_AFTER).await;
        meter.retries().succeeded(STARTS);
        std::future::pending::<()>().await;
    };
    components.start("back-off of starts", Duration::from_secs(1), |shutdown| async move {
        shutdown.run_until_cancelled(record).await;
    });
}

/// Records that the agent was asked to stop.
pub(super) fn record_stop(meter: &Meter) {
    meter.retries().succeeded(STARTS);
}

/// The back-off of attempts to join with one token at one server. Others are tried at once.
pub(super) struct JoinBackoff<'a> {
    process: &'a RunningServices,
    key: String,
}

impl<'a> JoinBackoff<'a> {
    pub(super) fn new(
        process: &'a RunningServices,
        settings: &sampan_config::settings::AgentSettings,
    ) -> Self {
        let join = settings.join.as_ref().map(|join| (&join.url, &join.token));
        let attempt = sampan_images::Digest::of(format!("{join:?} {}", settings.node.name).as_bytes());
        Self { process, key: format!("join {}", attempt.hex()) }
    }

    /// Waits for the end of a pause that an earlier run has begun.
    pub(super) async fn resume(&self) {
        let retries = self.process.meter.retries();
        let pause = retries.remaining(&self.key);
        if !pause.is_zero() {
            let why = format!(
                "the last attempt to join was refused or not answered; the next begins in {} s, or after a restart \
                 without the file {}",
                pause.as_secs() + 1,
                retries.path().unwrap_or_default().display()
            );
            tracing::warn!("{why}");
            self.process.supervisor.waiting(&why);
            tokio::time::sleep(pause).await;
        }
    }

    /// Pauses after an attempt that may succeed later: a gateway may start long before its servers, or its approval.
    pub(super) async fn pause(&self) {
        let (meter, second) = (&self.process.meter, Duration::from_secs(1));
        let policy = if meter.is_frugal() {
            Policy { growth: 125, ..Policy::doubling(2 * second, 1200 * second) }
        } else {
            Policy { growth: 110, ..Policy::doubling(second, 60 * second).in_memory() }
        };
        tokio::time::sleep(meter.retries().failed(&self.key, policy)).await;
    }

    /// Records a refusal with which the process ends. On an unmetered link only a service is started again by itself; a
    /// user's command leaves no file.
    pub(super) fn refused(&self) {
        let (meter, minute) = (&self.process.meter, Duration::from_secs(60));
        if meter.is_frugal() {
            meter.retries().failed(&self.key, Policy::doubling(5 * minute, 60 * minute));
        } else if self.process.supervisor.is_service() {
            meter.retries().failed(&self.key, Policy::doubling(minute / 6, 5 * minute));
        }
    }

    pub(super) fn succeeded(&self) {
        self.process.meter.retries().succeeded(&self.key);
    }
}
