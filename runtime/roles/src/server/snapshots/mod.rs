//! Scheduled snapshots, made by the leader, and their state in the API.

mod publish;
mod status;

use std::sync::Arc;

use sampan_apiserver::{ApiServer, UserInfo};
use sampan_backup::{DataPlan, KeySource, PartsSource, Runner, Seal};
use sampan_meter::{Megabytes, Meter, Use};
use sampan_recovery::{Room, Saver, Scheduled, Selection};
use tokio::sync::watch;

use super::cluster_secret::ClusterSecret;
use super::setup::ServerSetup;
use super::{STOP_TIMEOUT, cluster_keys};
use publish::Publisher;
pub use publish::record_fetched;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::Settings;
use sampan_config::snapshot_text;
use sampan_process::components::Components;
use sampan_process::leading::while_leading;

/// Starts the schedule, if there is one.
pub(super) fn start(
    components: &mut Components,
    settings: &Settings,
    setup: &ServerSetup,
    (api, meter): (&ApiServer, &Meter),
    leads: watch::Receiver<bool>,
) -> Result<(), CommandError> {
    let mut text = snapshot_text::of_server(&settings.snapshots);
    text.s3.data_plan = Some(Arc::new(Metered(meter.clone())));
    let directory = settings.node.data_dir.join("snapshots");
    let wanted = text
        .read(&directory, &|name| std::env::var(name).ok())
        .with_context(|| "invalid settings for scheduled snapshots".to_owned())?;
    let client = kube::Client::new(api.service(UserInfo::admin("sampan:snapshots")), "default");

    let args = &settings.snapshots;
    let secret =
        wanted.schedule.as_ref().map(|_| ClusterSecret::read(&settings.node.data_dir)).transpose()?;
    // Keys and data are never saved as plain text.
    let needs_passphrase =
        wanted.seal.is_none() && !(args.snapshot_without_keys && args.snapshot_without_data);
    let default_secret = if needs_passphrase { secret.as_ref() } else { None };
    let default_seal = default_secret.map(|secret| Seal::new(secret.passphrase()));

    // Without a schedule, it only removes the objects of an earlier one.
    let publisher =
        Arc::new(Publisher::new(client.clone(), Arc::clone(&setup.store), settings, &wanted, default_secret));
    let (leading, running) = (leads.clone(), Arc::clone(&publisher));
    components.start("the state of snapshots", STOP_TIMEOUT, |shutdown| {
        while_leading(leading, shutdown, move |leadership| Arc::clone(&running).run(leadership))
    });

    let (Some(schedule), Some(secret)) = (wanted.schedule, secret) else { return Ok(()) };
    let data_dir = settings.node.data_dir.clone();
    let read: KeySource = Arc::new(move || cluster_keys::read(&data_dir));
    let runner = Runner {
        storage: setup.storage(),
        destinations: wanted.destinations,
        schedule,
        retention: wanted.retention,
        origin: snapshot_text::origin(setup.store.cluster_id().to_string(), &settings.node.name),
        seal: wanted.seal.or(default_seal),
        private: (!args.snapshot_without_keys).then_some(read),
        parts: parts(settings, client, &secret)?,
        observer: publisher,
        leads,
        clock: Arc::new(jiff::Timestamp::now),
    };
    components.start("scheduled snapshots", STOP_TIMEOUT, |shutdown| runner.run(shutdown));
    Ok(())
}

/// The source of the data that scheduled snapshots have, if they have any.
fn parts(
    settings: &Settings,
    client: kube::Client,
    secret: &ClusterSecret,
) -> Result<Option<Arc<dyn PartsSource>>, CommandError> {
    let args = &settings.snapshots;
    if args.snapshot_without_data {
        return Ok(None);
    }
    let selection =
        Selection::new(args.snapshot_claim_namespace.clone(), args.snapshot_claim_selector.as_deref())
            .with_context(|| "--snapshot-claim-selector".to_owned())?;
    let saver = Saver { client, data_dir: settings.node.data_dir.clone(), selection };
    let room = if args.has_destination() { Room::ForData } else { Room::ForObjectsOnly };
    Ok(Some(Arc::new(Scheduled { saver, room, secret: secret.of_shared_files() })))
}

/// Counts a bucket's traffic against the machine's data cap.
#[derive(Debug)]
struct Metered(Meter);

impl DataPlan for Metered {
    fn record(&self, bytes: u64) {
        self.0.record(Use::Backups, bytes);
    }

    fn refusal(&self, bytes: u64) -> Option<String> {
        let left = self.0.allowance().unwrap_or_default();
        if left == u64::MAX {
            return None;
        }
        // A first snapshot has no known size. If it is too large, the machine must still be able to get an update.
        let cap = left.saturating_add(self.0.used().total());
        let left = left.saturating_sub(cap / 10);
        (bytes > left).then(|| {
            format!(
                "the upload would exceed the data cap, of which {} are left for backups; the Node's annotation sampan.dev/data-cap raises it",
                Megabytes(left)
            )
        })
    }
}
