//! Removes unused images when the disk is nearly full: the longest unused ones first, until
//! enough is free. As in Kubernetes, an image is in use as long as a container of it exists, running
//! or not. Images that could not be pulled again are kept. The Linux runtime may keep its images on another disk:
//! each disk loses only its own images.

use std::collections::{HashMap, HashSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ObjectReference;
use sampan_client::EventType;
use sampan_cri::ImageInfo;

use crate::config::ImageCollection;
use crate::context::Context;
use crate::node::machine::{self, Disk};
use crate::volumes::image;

/// When an image was seen and used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ImageRecord {
    /// When it was first seen.
    first: Instant,
    /// When a container last used it.
    used: Option<Instant>,
}

/// The prefix for the IDs of images that are kept for volumes: containers may use an image with the same ID, which is
/// stored separately.
const VOLUME: &str = "volume/";

/// The handler of the Linux runtime's images.
const LINUX: &str = "oci";

/// How often a metered node repeats the event that it cannot free enough.
const METERED_EVENT: Duration = Duration::from_secs(3600);

/// The images, and which of them are in use.
struct Observed {
    images: Vec<ImageInfo>,
    in_use: HashSet<String>,
}

impl Observed {
    /// Takes the Linux runtime's images out.
    fn split_off_linux(&mut self) -> Self {
        let images = self.images.extract_if(.., |image| image.handler == LINUX).collect();
        Self { images, in_use: self.in_use.clone() }
    }
}

/// The images to remove, and whether that frees enough.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Plan {
    /// The images' IDs.
    remove: Vec<String>,
    /// How many bytes are missing to the target after that.
    missing: u64,
}

/// Checks regularly whether images must be removed, for ever.
pub(crate) async fn run(context: Arc<Context>) {
    let (mut records, mut reported) = (HashMap::new(), None);
    loop {
        collect(&context, &mut records, &mut reported).await;
        tokio::time::sleep(context.config.periods.images).await;
    }
}

async fn collect(
    context: &Context,
    records: &mut HashMap<String, ImageRecord>,
    reported: &mut Option<Instant>,
) {
    let Some(mut observed) = observe(context).await else { return };
    update_records(records, &observed, Instant::now());
    let own = &context.config.image_dir;
    if let Some(linux) =
        context.config.images.linux_directory().await.filter(|linux| !is_same_disk(linux, own))
    {
        free_disk(context, &linux, &observed.split_off_linux(), records, reported).await;
    }
    free_disk(context, own, &observed, records, reported).await;
}

/// Whether two directories share their free space. Subvolumes of one btrfs do, although their devices differ.
fn is_same_disk(one: &Path, other: &Path) -> bool {
    let device =
        |path: &Path| path.ancestors().find_map(|path| path.metadata().ok()).map(|found| found.dev());
    device(one) == device(other) || machine::disk(one) == machine::disk(other)
}

/// Removes some of the `observed` images, which are in `directory`, if its disk is too full. `reported` is the time of the
/// last event about a failure.
async fn free_disk(
    context: &Context,
    directory: &Path,
    observed: &Observed,
    records: &HashMap<String, ImageRecord>,
    reported: &mut Option<Instant>,
) {
    let settings = &context.config.image_collection;
    let Some(wanted) = bytes_to_free(machine::disk(directory), settings) else { return };
    let plan = plan(observed, records, wanted, settings.min_age, Instant::now());
    remove(context, &plan.remove).await;
    if plan.missing > 0 {
        let message = format!(
            "Failed to garbage collect required amount of images. Attempted to free {wanted} bytes, \
             but only found {} bytes eligible to free.",
            wanted - plan.missing
        );
        if observed.images.iter().map(|image| image.size_bytes).sum::<u64>() >= wanted {
            tracing::warn!(directory = %directory.display(), "{message}");
        } else {
            // Other data fills the disk, as on many laptops. If that endangers pods, the node reports disk pressure.
            tracing::info!(directory = %directory.display(), "{message}");
        }
        if context.config.metered && reported.is_some_and(|at| at.elapsed() < METERED_EVENT) {
            return;
        }
        *reported = Some(Instant::now());
        let node = &context.config.node_name;
        let node = ObjectReference {
            kind: Some("Node".into()),
            name: Some(node.clone()),
            uid: Some(node.clone()),
            ..Default::default()
        };
        context.recorder.event(&node, EventType::Warning, "FreeDiskSpaceFailed", message);
    }
}

/// Removes all unused images from the node's own disks, however full they are: a node under disk pressure does this
/// before it evicts pods. Returns the bytes that they took.
pub async fn remove_unused(context: &Context) -> u64 {
    let Some(mut observed) = observe(context).await else { return 0 };
    let config = &context.config;
    if let Some(linux) = config.images.linux_directory().await
        && !is_same_disk(&linux, &config.image_dir)
        && !is_same_disk(&linux, &config.data_dir)
    {
        observed.split_off_linux();
    }
    let plan = plan(&observed, &HashMap::new(), u64::MAX, Duration::ZERO, Instant::now());
    let removed = remove(context, &plan.remove).await;
    // On a full disk a removal may fail; the caller must then go on to evict.
    observed.images.iter().filter(|image| removed.contains(&image.id)).map(|image| image.size_bytes).sum()
}

/// The ID under which the image of a volume is listed here, from the name of the directory with its files.
pub(crate) fn volume_id(directory: &str) -> String {
    format!("{VOLUME}sha256:{directory}")
}

/// Lists images and containers; `None` if the runtime returns an error.
async fn observe(context: &Context) -> Option<Observed> {
    let config = &context.config;
    let mut images = config.images.list().await.ok()?;
    let containers = config.runtime.list_containers(None).await.ok()?;
    let mut in_use: HashSet<String> = containers.into_iter().map(|container| container.image_id).collect();
    in_use.extend(context.next_images.lock().values().flatten().cloned());
    // An image that is being compiled is about to be used.
    let compiling = images.iter().filter(|image| config.images.progress(&image.id).is_some());
    in_use.extend(compiling.map(|image| image.id.clone()));
    if let Some(volumes) = config.images.volumes() {
        let held = volumes.list().await.ok()?;
        images
            .extend(held.into_iter().map(|image| ImageInfo { id: format!("{VOLUME}{}", image.id), ..image }));
        let shown = image::in_use(&context.paths).into_iter();
        in_use.extend(shown.map(|hex| volume_id(&hex)));
    }
    Some(Observed { images, in_use })
}

fn update_records(records: &mut HashMap<String, ImageRecord>, observed: &Observed, now: Instant) {
    records.retain(|id, _| observed.images.iter().any(|image| image.id == *id));
    for image in &observed.images {
        let known = records.entry(image.id.clone()).or_insert(ImageRecord { first: now, used: None });
        if observed.in_use.contains(&image.id) {
            known.used = Some(now);
        }
    }
}

/// How many bytes of images must be removed; `None` if the disk is not too full.
#[allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "shares of bytes need no exactness"
)]
fn bytes_to_free(disk: Disk, settings: &ImageCollection) -> Option<u64> {
    let used = 1.0 - disk.available_bytes as f64 / disk.capacity_bytes.max(1) as f64;
    let free = disk.capacity_bytes as f64 * (1.0 - settings.low);
    let wanted = (free as u64).saturating_sub(disk.available_bytes);
    (disk.capacity_bytes > 0 && used >= settings.high && wanted > 0).then_some(wanted)
}

/// The longest unused images that together have at least `wanted` bytes.
fn plan(
    observed: &Observed,
    records: &HashMap<String, ImageRecord>,
    wanted: u64,
    min_age: Duration,
    now: Instant,
) -> Plan {
    let of =
        |image: &ImageInfo| records.get(&image.id).copied().unwrap_or(ImageRecord { first: now, used: None });
    let mut unused: Vec<_> = observed
        .images
        .iter()
        .filter(|image| !image.pinned && !observed.in_use.contains(&image.id))
        .filter(|image| now.duration_since(of(image).first) >= min_age)
        .collect();
    unused.sort_by_key(|image| (of(image).used, of(image).first));
    let mut plan = Plan { remove: Vec::new(), missing: wanted };
    for image in unused {
        if plan.missing == 0 {
            break;
        }
        plan.missing = plan.missing.saturating_sub(image.size_bytes);
        plan.remove.push(image.id.clone());
    }
    plan
}

/// Returns those that were removed.
async fn remove(context: &Context, images: &[String]) -> Vec<String> {
    let mut gone = Vec::new();
    for id in images {
        let removed = match (id.strip_prefix(VOLUME), context.config.images.volumes()) {
            (Some(id), Some(volumes)) => volumes.remove(id).await,
            _ => context.config.images.remove(id).await,
        };
        match removed {
            Ok(()) => {
                tracing::info!(image = id, "removed an unused image: the disk is full");
                gone.push(id.clone());
            }
            Err(error) => tracing::warn!(image = id, %error, "failed to remove unused image"),
        }
    }
    gone
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(id: &str, size_bytes: u64, pinned: bool) -> ImageInfo {
        ImageInfo {
            id: id.into(),
            names: vec![],
            digests: vec![],
            size_bytes,
            handler: "wasm".into(),
            pinned,
        }
    }

    #[test]
    fn a_disk_is_freed_from_85_down_to_80_percent() {
        let disk = |available_bytes| Disk { capacity_bytes: 1000, available_bytes, ..Disk::default() };
        let settings = ImageCollection::default();
        for (available, wanted) in [(500, None), (160, None), (150, Some(50)), (10, Some(190))] {
            // Shares of a thousand are not exact.
            let found = bytes_to_free(disk(available), &settings).map(|bytes| bytes.div_ceil(10) * 10);
            assert_eq!(found, wanted, "{available}");
        }
        assert_eq!(bytes_to_free(Disk::default(), &settings), None);
    }

    #[test]
    fn the_linux_runtimes_disk_has_only_its_images() {
        let directory = tempfile::tempdir().unwrap();
        assert!(is_same_disk(directory.path(), &directory.path().join("not/made/yet")));
        assert!(!is_same_disk(directory.path(), Path::new("/proc")));
        let linux = |id: &str| ImageInfo { handler: LINUX.into(), ..image(id, 50, false) };
        let images = vec![linux("nginx"), image("module", 50, false), linux("redis")];
        let mut own = Observed { images, in_use: HashSet::from(["redis".to_owned()]) };
        let other = own.split_off_linux();
        let removed = |observed: &Observed| {
            plan(observed, &HashMap::new(), 1000, Duration::ZERO, Instant::now()).remove
        };
        assert_eq!([removed(&own), removed(&other)], [["module"], ["nginx"]]);
    }

    #[test]
    fn the_longest_unused_images_are_removed_first_and_no_more_than_needed() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let observed = |in_use: &[&str]| Observed {
            images: vec![
                image("imported", 50, true),
                image("running", 50, false),
                image("lately", 50, false),
                image("long-ago", 50, false),
                image("never", 50, false),
            ],
            in_use: in_use.iter().map(|id| (*id).to_owned()).collect(),
        };
        let mut records = HashMap::new();
        update_records(&mut records, &observed(&["long-ago", "lately"]), at(0));
        update_records(&mut records, &observed(&["lately"]), at(10));
        let now = observed(&["running"]);
        update_records(&mut records, &now, at(20));
        let planned = |wanted, min_age| {
            let plan = plan(&now, &records, wanted, Duration::from_secs(min_age), at(100));
            (plan.remove.join(" "), plan.missing)
        };
        assert_eq!(planned(40, 0), ("never".to_owned(), 0));
        assert_eq!(planned(100, 0), ("never long-ago".to_owned(), 0));
        assert_eq!(planned(1000, 0), ("never long-ago lately".to_owned(), 850));
        assert_eq!(planned(1000, 101), (String::new(), 1000), "too young");
        update_records(
            &mut records,
            &Observed { images: vec![image("never", 1, false)], in_use: HashSet::new() },
            at(30),
        );
        assert_eq!(records.len(), 1, "removed images are forgotten");
    }
}
