//! Scheduled snapshots, made by the leader, and their state in the API.

mod publish;
mod status;

use std::sync::Arc;

use sampan_apiserver::{ApiServer, UserInfo};
use sampan_backup::{DataPlan, Destination, KeySource, PartsSource, Runner};
use sampan_meter::{Megabytes, Meter, Use};
use sampan_recovery::{Saver, Selection};
use tokio::sync::watch;

use super::setup::ServerSetup;
use super::{STOP_TIMEOUT, cluster_keys};
use publish::Publisher;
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

    // Without a schedule, it only removes the objects of an earlier one.
    let publisher = Arc::new(Publisher::new(client.clone(), Arc::clone(&setup.store), settings, &wanted));
    let (leading, running) = (leads.clone(), Arc::clone(&publisher));
    components.start("the state of snapshots", STOP_TIMEOUT, |shutdown| {
        while_leading(leading, shutdown, move |leadership| Arc::clone(&running).run(leadership))
    });

    let Some(schedule) = wanted.schedule else { return Ok(()) };
    let is_elsewhere = |one: &Destination| !matches!(one, Destination::Directory(path) if *path == directory);
    if wanted.seal.is_none() && wanted.destinations.iter().any(is_elsewhere) {
        tracing::warn!(
            "scheduled snapshots lack the cluster's keys, so a new machine cannot restore them; --snapshot-passphrase-file adds them"
        );
    }
    let data_dir = settings.node.data_dir.clone();
    let read: KeySource = Arc::new(move || cluster_keys::read(&data_dir));
    let runner = Runner {
        storage: setup.storage(),
        destinations: wanted.destinations,
        schedule,
        retention: wanted.retention,
        origin: snapshot_text::origin(setup.store.cluster_id().to_string(), &settings.node.name),
        seal: wanted.seal,
        private: (!settings.snapshots.snapshot_without_keys).then_some(read),
        parts: parts(settings, client)?,
        observer: publisher,
        leads,
        clock: Arc::new(jiff::Timestamp::now),
    };
    components.start("scheduled snapshots", STOP_TIMEOUT, |shutdown| runner.run(shutdown));
    Ok(())
}

/// The source of the data that scheduled snapshots have, if they have any.
fn parts(settings: &Settings, client: kube::Client) -> Result<Option<PartsSource>, CommandError> {
    let args = &settings.snapshots;
    if !args.snapshot_with_data {
        return Ok(None);
    }
    if args.snapshot_dir.is_none() && args.s3.snapshot_s3_bucket.is_none() {
        return Err(CommandError::new(
            "--snapshot-with-data needs --snapshot-dir or --snapshot-s3-bucket: the snapshots would fill the disk that they are to protect",
        ));
    }
    let selection =
        Selection::new(args.snapshot_claim_namespace.clone(), args.snapshot_claim_selector.as_deref())
            .with_context(|| "--snapshot-claim-selector".to_owned())?;
    let saver = Saver { client, data_dir: settings.node.data_dir.clone(), selection };
    let waiting = |release: &str| tracing::info!(release, "the snapshot waits for the end of an update");
    Ok(Some(Arc::new(move |attempt| Box::pin(saver.clone().begin(attempt, waiting, drop)))))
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
