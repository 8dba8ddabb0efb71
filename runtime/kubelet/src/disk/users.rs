//! Who uses the node's disk. It is measured only under disk pressure, and again only when the disk's usage has changed.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use sampan_client::EventType;
use sampan_util::bounded::ByteSize;
use sampan_volumes::directory::claim_of;

use crate::eviction::storage;
use crate::isolated::{self, Purpose};
use crate::manager::Manager;
use crate::node::machine::{self, Disk};
use crate::pod::spec;
use crate::volumes::usage::{self, DiskUsage};

/// How many users are named.
const MAX_NAMED_USERS: usize = 4;
/// After a measurement, there is none for so many times its duration.
const PAUSE_FACTOR: u32 = 20;

/// Something that has files on the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DiskUser {
    name: String,
    taken: DiskUsage,
    /// By how many bytes a claim has outgrown its size.
    excess: u64,
}

/// The newest measurement.
#[derive(Debug, Default)]
pub(crate) struct Users {
    /// The disk as it was, and when it may be measured again.
    measured: Option<(Disk, Instant)>,
    /// How many claims were mounted then. After a start, the first measurement comes before the pods.
    mounts: usize,
    /// The names in the last event.
    announced: Vec<String>,
    largest_excess: u64,
}

impl Users {
    /// The most bytes by which a claim has outgrown its size.
    pub(crate) fn largest_excess(&self) -> u64 {
        self.largest_excess
    }

    /// Keeps the node's summary of the largest users current, and records an event when others become the largest.
    /// The pressure lasts for a while after the disk `is_full`; meanwhile the summary goes on naming those that filled it.
    pub(crate) async fn update(&mut self, manager: &Manager, is_full: bool) {
        let context = manager.context();
        if !context.node.read().pressures.disk {
            *self = Self::default();
            context.node.write().disk_users = None;
            return;
        }
        if !is_full {
            return;
        }
        let (disk, begun) = (machine::disk(&context.config.data_dir), Instant::now());
        let mounted = |uid: &str| context.volumes.claims().of_pod(uid).len();
        let mounts: usize = manager.all().iter().map(|slot| mounted(&slot.uid)).sum();
        let is_same = |before| mounts == self.mounts && !has_changed(before, disk);
        if self.measured.is_some_and(|(before, next)| begun < next || is_same(before)) {
            return;
        }
        self.mounts = mounts;
        let users = measure(manager).await;
        self.measured = Some((disk, Instant::now() + begun.elapsed().saturating_mul(PAUSE_FACTOR)));
        self.largest_excess = users.iter().map(|user| user.excess).max().unwrap_or(0);
        let (names, summary) = summarise(users, disk);
        if self.announced != names {
            tracing::warn!("the disk is nearly full; {summary}");
            context.record_node_event(
                EventType::Warning,
                "DiskFilling",
                format!("The disk is nearly full; {summary}"),
            );
            self.announced = names;
        }
        context.node.write().disk_users = Some(summary);
        context.report.notify_one();
    }
}

/// Whether a hundredth of the space or of the inodes was taken or freed.
fn has_changed(before: Disk, now: Disk) -> bool {
    before.available_bytes.abs_diff(now.available_bytes) > now.capacity_bytes / 100
        || before.inodes_free.abs_diff(now.inodes_free) > now.inodes / 100
}

/// The names of the largest users, and a sentence with their usage of the scarcer resource.
fn summarise(users: Vec<DiskUser>, disk: Disk) -> (Vec<String>, String) {
    let by_inodes = u128::from(disk.inodes_free) * u128::from(disk.capacity_bytes)
        < u128::from(disk.available_bytes) * u128::from(disk.inodes);
    let amount = |taken: DiskUsage| if by_inodes { taken.inodes } else { taken.bytes };
    let used = amount(DiskUsage {
        bytes: disk.capacity_bytes.saturating_sub(disk.available_bytes),
        inodes: disk.inodes.saturating_sub(disk.inodes_free),
    });
    let others = used.saturating_sub(amount(users.iter().map(|user| user.taken).sum()));
    let mut ranked: Vec<(u64, String)> =
        users.into_iter().map(|user| (amount(user.taken), user.name)).collect();
    ranked.push((others, "other programs".to_owned()));
    // Whoever has less than a hundredth has not filled the disk.
    ranked.retain(|(amount, _)| *amount > used / 100);
    ranked.sort_by(|one, other| other.cmp(one));
    ranked.truncate(MAX_NAMED_USERS);
    let shown = |(amount, name): &(u64, String)| match by_inodes {
        true => format!("{name}: {amount} files"),
        false => format!("{name}: {}", ByteSize(*amount)),
    };
    let summary =
        format!("its largest users are {}", ranked.iter().map(shown).collect::<Vec<_>>().join(", "));
    (ranked.into_iter().map(|(_, name)| name).collect(), summary)
}

/// A directory that is still to be measured.
#[derive(Default)]
struct Directory {
    name: String,
    pods: Vec<String>,
    capacity: Option<u64>,
}

async fn measure(manager: &Manager) -> Vec<DiskUser> {
    let (context, mut users) = (manager.context(), Vec::new());
    let mut directories = BTreeMap::<PathBuf, Directory>::new();
    for slot in manager.all() {
        let pod = slot.pod();
        let name = format!("{}/{}", spec::namespace(&pod), spec::name(&pod));
        let pod_usage = storage::measure(manager, &slot).await;
        let all: DiskUsage =
            pod_usage.containers.values().copied().chain([pod_usage.volumes_on_disk()]).sum();
        let files = DiskUsage {
            bytes: all.bytes.saturating_sub(pod_usage.logs.bytes),
            inodes: all.inodes.saturating_sub(pod_usage.logs.inodes),
        };
        users.push(DiskUser { name: format!("the files of pod {name}"), taken: files, excess: 0 });
        users.push(DiskUser { name: format!("the logs of pod {name}"), taken: pod_usage.logs, excess: 0 });
        for (_, place) in context.volumes.claims().of_pod(&slot.uid) {
            // A volume that hangs is not on this disk, and would stop all evictions.
            let path = PathBuf::from(&place.path);
            let inspect = move || path.metadata().is_ok();
            if !isolated::run(Purpose::Inspect, Path::new(&place.path), inspect).await.unwrap_or(false) {
                continue;
            }
            let directory = directories.entry(PathBuf::from(&place.path)).or_default();
            directory.name = format!("volume {}", place.volume);
            directory.capacity = place.capacity;
            directory.pods.push(name.clone());
        }
    }
    let config = &context.config;
    for (name, path) in config.other_directories.iter().cloned().chain([("images", config.image_dir.clone())])
    {
        // Without a directory of their own, images are with the pods.
        if path != config.data_dir {
            directories.entry(path).or_default().name = name.to_owned();
        }
    }
    let (data, storage) = (config.data_dir.clone(), config.storage_dir.clone());
    let walked = tokio::task::spawn_blocking(move || walk(directories, &data, &storage)).await;
    users.extend(walked.unwrap_or_default());
    users
}

/// Measures those of the directories, and of the claims in `storage`, that are on the disk of `data`. Blocks.
fn walk(mut directories: BTreeMap<PathBuf, Directory>, data: &Path, storage: &Path) -> Vec<DiskUser> {
    for entry in std::fs::read_dir(storage).into_iter().flatten().flatten() {
        let path = entry.path();
        if let Some((namespace, claim)) = claim_of(&path) {
            directories.entry(path.clone()).or_default().name = format!("claim {namespace}/{claim}");
        }
    }
    for (name, directory) in [
        ("copies of claims", sampan_volumes::data::COPIES),
        ("replaced data of claims", sampan_volumes::data::REPLACED),
    ] {
        directories.entry(storage.join(directory)).or_default().name = name.to_owned();
    }
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let user = |(path, mut directory): (PathBuf, Directory)| {
        let taken = usage::disk_usage(&path);
        directory.pods.sort();
        let name = match directory.pods.as_slice() {
            [] => directory.name,
            [pod] => format!("{} (pod {pod})", directory.name),
            [pod, others @ ..] => format!("{} (pod {pod} and {} more)", directory.name, others.len()),
        };
        DiskUser {
            name,
            taken,
            excess: directory.capacity.map_or(0, |size| taken.bytes.saturating_sub(size)),
        }
    };
    directories.into_iter().filter(|(path, _)| device(path) == device(data)).map(user).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, mebibytes: u64, inodes: u64) -> DiskUser {
        DiskUser { name: name.to_owned(), taken: DiskUsage { bytes: mebibytes << 20, inodes }, excess: 0 }
    }

    #[test]
    fn the_largest_users_of_the_scarcer_resource_are_named() {
        let users = vec![user("images", 20, 50), user("claim a/b", 150, 2), user("logs", 1, 900)];
        let disk = Disk { capacity_bytes: 500 << 20, available_bytes: 0, inodes: 1000, inodes_free: 40 };
        assert_eq!(
            summarise(users.clone(), disk).1,
            "its largest users are other programs: 329 MiB, claim a/b: 150 MiB, images: 20 MiB"
        );
        let disk = Disk { available_bytes: 300 << 20, inodes_free: 0, ..disk };
        assert_eq!(
            summarise(users, disk).1,
            "its largest users are logs: 900 files, images: 50 files, other programs: 48 files"
        );
    }

    #[test]
    fn claims_are_named_with_their_pods_and_also_without_any() {
        let storage = tempfile::tempdir().unwrap();
        let [used, unused] = ["pvc-1_shop_data", "pvc-2_shop_old"].map(|name| storage.path().join(name));
        for directory in [&used, &unused] {
            std::fs::create_dir(directory).unwrap();
            std::fs::write(directory.join("file"), [1; 65536]).unwrap();
        }
        let mounted =
            Directory { pods: vec!["shop/db".to_owned()], capacity: Some(1), ..Directory::default() };
        let users = walk(BTreeMap::from([(used, mounted)]), storage.path(), storage.path());
        let found: Vec<_> = users.iter().map(|user| (user.name.as_str(), user.excess > 0)).collect();
        assert_eq!(found, [("claim shop/data (pod shop/db)", true), ("claim shop/old", false)]);
    }
}
