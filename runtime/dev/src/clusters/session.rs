//! What the process of a named, detached or throwaway cluster does in addition to a plain `sampan dev`: it holds the
//! cluster's lock and ports, keeps its record and context, and tells its parent when it is ready.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, ServiceAccount};
use kube::Api;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use super::catalog::{self, ClusterLock, DEFAULT, Entry, Record};
use super::process::Parent;
use super::slot::Slot;
use super::{throwaway, user_kubeconfig};
use crate::bring_up::Progress;
use crate::rootless::{self, inside::Inside};
use sampan_base::data_dir;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::mode::Mode;
use sampan_config::args::{ClusterArgs, SessionArgs};
use sampan_config::settings::Settings;

/// The default of `--wait`.
const WAIT: Duration = Duration::from_secs(120);
/// How long a started cluster may take until it accepts and runs pods, and how often that is checked.
const USABLE_TIMEOUT: Duration = Duration::from_secs(120);
const USABLE_POLL: Duration = Duration::from_millis(5);

/// The lock, the ports and the parent process of a cluster that is not a plain `sampan dev`.
#[derive(Debug)]
pub struct Session {
    /// Released before the lock, for which `sampan cluster stop` waits.
    slot: Option<Slot>,
    kind: Kind,
    parent: Option<Parent>,
    wait: Duration,
}

#[derive(Debug)]
enum Kind {
    Named(Named),
    Throwaway(throwaway::Directory),
}

#[derive(Debug)]
struct Named {
    claim: ClusterLock,
    /// See [`Record::owns_data`].
    owns_data: bool,
    merges_kubeconfig: bool,
}

/// The cluster's place in the catalog. Without `--name`, its name follows from its data directory.
pub(super) fn entry(args: &SessionArgs, cluster: &ClusterArgs) -> Result<Entry, CommandError> {
    if let Some(name) = &args.name {
        return Entry::new(name);
    }
    let path = data_dir::choose(Mode::Dev, cluster.node.data.data_dir.clone())?;
    if path == data_dir::choose(Mode::Dev, None)? {
        return Entry::new(DEFAULT);
    }
    let hash = Sha256::digest(path.components().collect::<PathBuf>().as_os_str().as_encoded_bytes());
    Entry::new(&format!("dir-{}", sampan_util::hex::encode(hash.split_at(4).0)))
}

/// The slots that the user's clusters have recorded.
fn recorded_slots() -> Vec<u8> {
    catalog::list().unwrap_or_default().into_iter().filter_map(|(_, record)| record.slot).collect()
}

/// Whether the cluster runs Linux images in namespaces, by its option or because it has before.
pub fn has_linux(args: &SessionArgs, cluster: &ClusterArgs) -> Result<bool, CommandError> {
    Ok(args.linux || rootless::is_enabled(&data_dir::choose(Mode::Dev, cluster.node.data.data_dir.clone())?))
}

impl Kind {
    /// Opens the cluster of a command, if this is its process, and completes `cluster` for it.
    fn throwaway(args: &SessionArgs, cluster: &mut ClusterArgs) -> Result<Option<Self>, CommandError> {
        if args.command.is_empty() {
            return Ok(None);
        }
        let Some(path) = &args.child_dir else {
            return Ok(None);
        };
        let directory = throwaway::Directory::open(path.clone());
        let directory = directory.with_context(|| format!("failed to lock {}", path.display()))?;
        cluster.node.data.data_dir = Some(path.clone());
        // Nothing that the pods could save outlives the cluster.
        cluster.node.pods.shutdown_grace_period = Duration::ZERO;
        cluster.node.pods.shutdown_grace_period_critical_pods = Duration::ZERO;
        Ok(Some(Self::Throwaway(directory)))
    }
}

impl Named {
    /// Sets the cluster's data directory in `cluster`.
    fn open(claim: ClusterLock, args: &SessionArgs, cluster: &mut ClusterArgs) -> Result<Self, CommandError> {
        let Entry { name, directory } = &claim.entry;
        let given = if args.name.is_some() {
            super::explicit_data_dir(cluster)
        } else {
            cluster.node.data.data_dir.clone()
        };
        let given = given.map(|given| data_dir::choose(Mode::Dev, Some(given))).transpose()?;
        let (path, owns_data) = match (claim.entry.record(), given) {
            (Some(record), Some(given)) if given != record.data_dir => {
                return Err(CommandError::new(format!(
                    "cluster {name} has its data in {}; leave out --data-dir, or choose another --name",
                    record.data_dir.display()
                )));
            }
            (Some(record), _) => (record.data_dir, record.owns_data),
            (None, Some(given)) => (given.clone(), !given.exists()),
            (None, None) if name == DEFAULT => (data_dir::choose(Mode::Dev, None)?, true),
            (None, None) => (directory.join("data"), true),
        };
        cluster.node.data.data_dir = Some(path);
        Ok(Self { claim, owns_data, merges_kubeconfig: args.merge_kubeconfig })
    }
}

impl Session {
    /// Reserves what the cluster needs, and completes `cluster` with it. `None` for a plain `sampan dev`.
    pub fn open(args: &SessionArgs, cluster: &mut ClusterArgs) -> Result<Option<Self>, CommandError> {
        let parent = args.child_dir.as_ref().map(|_| Parent::connect()).transpose();
        let parent = parent.with_context(|| "failed to connect to the parent process".to_owned())?;
        let (kind, slot) = if let Some(kind) = Kind::throwaway(args, cluster)? {
            (kind, Some(Slot::reserve(None, None, &recorded_slots())?))
        } else if args.name.is_some() || args.detach || args.merge_kubeconfig || has_linux(args, cluster)? {
            let claim = entry(args, cluster)?.claim()?;
            // The last run may have been killed.
            claim.remove_context();
            let named = Named::open(claim, args, cluster)?;
            let own = named.claim.entry.record().and_then(|record| record.slot);
            let name = args.name.as_deref().filter(|name| *name != DEFAULT);
            (
                Kind::Named(named),
                name.map(|name| Slot::reserve(Some(name), own, &recorded_slots())).transpose()?,
            )
        } else {
            return Ok(None);
        };
        Ok(Some(Self::new(kind, slot, parent, args, cluster)))
    }

    /// The same in the namespaces of `--linux`, with what the process outside has reserved.
    pub fn inherit(
        inside: &Inside,
        args: &SessionArgs,
        cluster: &mut ClusterArgs,
    ) -> Result<Self, CommandError> {
        let parent = args.child_dir.as_ref().map(|_| Parent::inherit()).transpose();
        let parent = parent.with_context(|| "failed to connect to the parent process".to_owned())?;
        let kind = match Kind::throwaway(args, cluster)? {
            Some(kind) => kind,
            None => Kind::Named(Named::open(entry(args, cluster)?.inherit(), args, cluster)?),
        };
        Ok(Self::new(kind, inside.slot().map(Slot::inherit), parent, args, cluster))
    }

    fn new(
        kind: Kind,
        slot: Option<Slot>,
        parent: Option<Parent>,
        args: &SessionArgs,
        cluster: &mut ClusterArgs,
    ) -> Self {
        if let Some(slot) = &slot {
            slot.fill(cluster);
        }
        Self { slot, kind, parent, wait: args.wait.unwrap_or(WAIT) }
    }

    /// The number from which the cluster's ports follow, unless it has the usual ones.
    pub fn slot(&self) -> Option<u8> {
        self.slot.as_ref().map(|slot| slot.number)
    }

    /// Adds the cluster to the catalog, before it starts, with the options that it keeps.
    pub fn record(&self, settings: &Settings, options: Vec<String>) -> Result<(), CommandError> {
        let Kind::Named(named) = &self.kind else { return Ok(()) };
        let kubeconfig =
            std::path::absolute(&settings.kubeconfig).unwrap_or_else(|_| settings.kubeconfig.clone());
        named.claim.write(&Record {
            data_dir: settings.node.data_dir.clone(),
            owns_data: named.owns_data,
            slot: self.slot(),
            merged_into: named.merges_kubeconfig.then(|| user_kubeconfig::find(&kubeconfig)).transpose()?,
            kubeconfig,
            options,
        })
    }

    /// Passes each renewed certificate on to the context in the user's kubeconfig, if there is one.
    pub(crate) fn keep_context_current(
        &self,
        components: &mut sampan_process::components::Components,
        settings: &Settings,
    ) {
        const INTERVAL: Duration = Duration::from_secs(60);
        let Kind::Named(Named { claim, .. }) = &self.kind else { return };
        let Some(file) = claim.entry.record().and_then(|record| record.merged_into) else { return };
        let (name, own) = (claim.entry.context(), settings.kubeconfig.clone());
        components.start("the user's context", Duration::from_secs(10), |shutdown| async move {
            let mut known = None;
            while tokio::time::timeout(INTERVAL, shutdown.cancelled()).await.is_err() {
                let Ok(text) = sampan_util::bounded::read_small_string(&own) else { continue };
                if known.replace(text.clone()).is_some_and(|before| before != text)
                    && let Err(error) = user_kubeconfig::renew(&file, &name, &own)
                {
                    tracing::warn!("{}", sampan_util::error::chain(&error));
                }
            }
        });
    }

    /// Adds the context to the user's kubeconfig if that was requested, once the API is ready. Returns what the user is
    /// told about the cluster; `None` for a throwaway cluster, which only its command uses.
    pub(crate) fn publish(&self, settings: &Settings) -> Result<Option<String>, CommandError> {
        let Kind::Named(Named { claim, .. }) = &self.kind else { return Ok(None) };
        let (entry, mut text) = (&claim.entry, String::new());
        // Writing to a String cannot fail.
        if let Some(file) = entry.record().and_then(|record| record.merged_into) {
            user_kubeconfig::add(&file, &entry.context(), &settings.kubeconfig)?;
            let _ = writeln!(text, "The context {} is selected in {}", entry.context(), file.display());
        }
        if self.slot.is_some() {
            let ports = settings.node.ingress;
            let _ =
                writeln!(text, "Ingresses have the ports {} (HTTP) and {} (HTTPS)", ports.http, ports.https);
        }
        let name = &entry.name;
        let _ = match self.parent {
            Some(_) => {
                writeln!(text, "It runs in the background, with its output in {}", entry.directory.display())
            }
            None => {
                writeln!(text, "Ctrl-C stops it; the state stays in {}", settings.node.data_dir.display())
            }
        };
        let _ = write!(
            text,
            "\n  {0} cluster list\n  {0} cluster stop {name}\n  {0} cluster delete {name}\n",
            sampan_base::shell::sampan()
        );
        Ok(Some(text))
    }

    /// Tells the parent, if there is one, when the cluster and the applied workloads are ready, or that the wait for
    /// the workloads has failed.
    ///
    /// # Errors
    /// When the node does not become ready.
    pub(crate) async fn report_ready(
        &self,
        settings: &Settings,
        client: kube::Client,
        mut progress: watch::Receiver<Progress>,
    ) -> Result<(), CommandError> {
        let Some(parent) = &self.parent else { return Ok(()) };
        let usable = tokio::time::timeout(USABLE_TIMEOUT, until_usable(settings, client)).await;
        usable.with_context(|| "the node is not ready".to_owned())?;
        // The sender outlives this function.
        drop(progress.wait_for(|now| *now != Progress::Applying).await);
        let is_over = |now: &Progress| matches!(now, Progress::Ready | Progress::Failed(_));
        let over = tokio::time::timeout(self.wait, progress.wait_for(is_over)).await;
        let over = over.ok().and_then(|over| over.ok().map(|now| now.clone()));
        let failure = match over.unwrap_or_else(|| progress.borrow().clone()) {
            _ if self.wait.is_zero() => None,
            Progress::Applying | Progress::Ready => None,
            Progress::Failed(causes) => Some(format!("an applied workload has failed: {causes}")),
            Progress::Waiting(causes) => {
                Some(format!("the applied workloads are not ready after {:?}: {causes}", self.wait))
            }
        };
        match failure {
            None => parent.ready(
                &std::path::absolute(&settings.kubeconfig).unwrap_or_else(|_| settings.kubeconfig.clone()),
            ),
            Some(why) => parent.not_ready(&why),
        }
        Ok(())
    }

    /// Cleans up after the cluster has stopped, or failed to start.
    pub fn close(&self) {
        match &self.kind {
            Kind::Throwaway(directory) => directory.remove(),
            Kind::Named(Named { claim, .. }) => {
                claim.remove_context();
                // A cluster that has never started leaves nothing.
                if claim.entry.record().is_none() && !claim.entry.directory.join("data").exists() {
                    drop(claim.remove());
                }
            }
        }
    }
}

/// Waits until the default namespace accepts pods, and the node is ready.
async fn until_usable(settings: &Settings, client: kube::Client) {
    let accounts = Api::<ServiceAccount>::default_namespaced(client.clone());
    while accounts.get("default").await.is_err() {
        tokio::time::sleep(USABLE_POLL).await;
    }
    let nodes = Api::<Node>::all(client);
    let is_ready = |node: Node| sampan_readiness::node_readiness(&serde_json::json!(node)).is_ready();
    while settings.agent && !nodes.get(&settings.node.name).await.is_ok_and(is_ready) {
        tokio::time::sleep(USABLE_POLL).await;
    }
}
