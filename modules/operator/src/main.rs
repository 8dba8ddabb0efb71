//! Keeps a Deployment and a Service for each Greeter. Of several replicas, the elected one acts.

mod desired;

use std::collections::BTreeSet;
use std::time::Duration;

use sampan_guest::api::{Change, Client, Election, Error, Watch, json};
use sampan_guest::{logging, readiness, shutdown};

use desired::{API_VERSION, LABEL};

const NAME: &str = "greeter-operator";
const LEASE_SECONDS: u16 = 15;

struct Operator {
    api: Client,
    election: Election,
    /// Of the Greeters and of their objects, which have the same names.
    watches: [Watch; 3],
    /// The Greeters that may need work.
    queue: BTreeSet<String>,
}

fn main() -> Result<(), Error> {
    logging::init();
    let api = Client::new()?;
    let owned = |version, plural| format!("{}?labelSelector={LABEL}", api.path(version, plural));
    let paths = [api.path(API_VERSION, "greeters"), owned("apps/v1", "deployments"), owned("v1", "services")];
    let (watches, election) =
        (paths.map(|path| Watch::new(&api, &path)), Election::new(&api, NAME, LEASE_SECONDS));
    let mut operator = Operator { api, election, watches, queue: BTreeSet::new() };
    let mut pause = Duration::ZERO;
    while !shutdown::within(pause) {
        let failed = operator.round().inspect_err(|error| log::warn!("{error}")).is_err();
        pause = Duration::from_millis(if failed { 2000 } else { 200 });
    }
    operator.election.resign()
}

impl Operator {
    fn round(&mut self) -> Result<(), Error> {
        let led = self.election.is_leader();
        if self.election.poll()? && !led {
            log::info!("this replica leads");
        }
        for watch in &mut self.watches {
            while let Some(Change::Applied(object) | Change::Deleted(object)) = watch.next(Duration::ZERO)? {
                self.queue.extend(object["metadata"]["name"].as_str().map(str::to_owned));
            }
        }
        readiness::set(true);
        // A Greeter that fails stays in the queue, and does not hold up the others.
        let mut outcome = Ok(());
        for name in self.queue.clone() {
            if !self.election.poll()? {
                break;
            }
            match self.reconcile(&name) {
                Ok(()) => _ = self.queue.remove(&name),
                failed => outcome = failed,
            }
        }
        outcome
    }

    fn reconcile(&self, name: &str) -> Result<(), Error> {
        let path = |version, plural| self.api.path(version, &format!("{plural}/{name}"));
        // The cluster deletes the objects of a deleted Greeter, because it owns them.
        let greeter = match self.api.get(&path(API_VERSION, "greeters")) {
            Err(Error::Status { code: 404, .. }) => return Ok(()),
            Ok(greeter) if !greeter["metadata"]["deletionTimestamp"].is_null() => return Ok(()),
            other => other?,
        };
        let deployment =
            self.api.apply(&path("apps/v1", "deployments"), NAME, &desired::deployment(&greeter))?;
        let service = self.api.apply(&path("v1", "services"), NAME, &desired::service(&greeter))?;
        let status = desired::status(&greeter, &deployment, &service);
        if status != greeter["status"] {
            log::info!("{name}: {status}");
            self.api.patch(&(path(API_VERSION, "greeters") + "/status"), &json!({"status": status}))?;
        }
        Ok(())
    }
}
