//! Gives a subscriber its session, which one container of the node holds at a time.
//!
//! During a rollout, two pods want the same session. The newer container takes it over: the older one finishes its calls,
//! and waits without calls in case the newer one goes away. It stays ready meanwhile, and the newer one is ready when it
//! has subscribed, so a rollout neither waits for itself nor replaces a working pod by one that the broker refuses.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::BoxFuture;
use sampan_util::backoff::Backoff;
use tokio::time::sleep;

use super::channel::PAUSES;
use super::sessions::{Claim, Record, Ticket, TooManySessions};
use super::shared::Shared;
use super::subscriber::Subscriber;
use crate::account::CpuMetered;
use crate::trigger::status::Availability;

/// After so long, a wait for the session is no longer that of a rollout.
const CONFLICT_AFTER: Duration = Duration::from_secs(60);
/// How often the event about that is repeated.
const REMINDER_INTERVAL: Duration = Duration::from_secs(1800);

/// The future that calls a handler for the messages of its topics. The container is not ready before it has subscribed.
///
/// # Errors
/// When the node has too many sessions.
pub(crate) fn run(shared: Shared) -> Result<BoxFuture<'static, ()>, TooManySessions> {
    let container = shared.container().clone();
    let settings = &shared.settings;
    let ticket = shared.sessions.register(Record {
        family: settings.identity.family.clone(),
        pod: container.record().pod().uid.clone(),
        broker: settings.broker.to_string(),
        client_id: settings.identity.client_id.clone(),
        naming: settings.identity.naming,
        filters: settings.filters.clone(),
        is_established: false,
        expiry: settings.expiry,
        idle_hours: 0,
    })?;
    container.has_sessions.store(true, Relaxed);
    let availability = Availability::new(shared.callee.status.clone());
    Ok(Box::pin(CpuMetered::new(hold(Arc::new(shared), ticket, availability), &container.account)))
}

async fn hold(shared: Arc<Shared>, mut ticket: Ticket, mut availability: Availability) {
    let stop = shared.container().stop.clone();
    let mut backoff = Backoff::new(PAUSES.0, PAUSES.1);
    if stop.run_until_cancelled(Box::pin(prove(&shared, &ticket))).await.is_none() {
        return;
    }
    ticket.demand();
    while let Some(claim) =
        stop.run_until_cancelled(Box::pin(wait(&shared, &mut ticket, &mut availability))).await
    {
        match Subscriber::open(shared.clone(), claim).await {
            Ok(subscriber) => Box::pin(subscriber.run(&mut availability)).await,
            Err(error) => {
                availability.set_down();
                shared.report("MessageStoreFailed", &format!("failed to list the stored messages: {error}"));
                stop.run_until_cancelled(sleep(backoff.next_delay())).await;
            }
        }
    }
}

/// Returns when the broker is known to accept this container, or no working one would be displaced.
async fn prove(shared: &Shared, ticket: &Ticket) {
    let mut backoff = Backoff::new(PAUSES.0, PAUSES.1);
    while ticket.is_unproven(&shared.settings.broker) {
        match shared.connect(&shared.settings.session(&ticket.record.client_id)).await {
            Ok(link) => return link.close().await,
            Err(error) => shared.report_connection(&error),
        }
        sleep(backoff.next_delay()).await;
    }
}

async fn wait(shared: &Shared, ticket: &mut Ticket, availability: &mut Availability) -> Arc<Claim> {
    let mut changes = shared.sessions.changes();
    let mut report_at = tokio::time::Instant::now() + CONFLICT_AFTER;
    loop {
        if let Some(claim) = ticket.claim() {
            return claim;
        }
        // It has yielded before it was ready, as when two pods start together.
        if !availability.is_up() && ticket.is_standby() {
            prove(shared, ticket).await;
            if ticket.is_standby() {
                availability.set_up();
            }
        }
        if tokio::time::timeout_at(report_at, changes.changed()).await.is_err() {
            let message = format!(
                "the container gets no messages, because another pod has the MQTT session {:?}: give replicas a \
                 SAMPAN_MQTT_GROUP, and no common SAMPAN_MQTT_CLIENT_ID",
                ticket.record.client_id
            );
            shared.report("SessionInUse", &message);
            report_at += REMINDER_INTERVAL;
        }
    }
}
