//! Waits for the file systems of the data directory and of claims, so that nothing is created below a mount point that
//! is still empty.
//!
//! A mount is expected if `/etc/fstab` names it, or if an earlier start found the data directory on it. That is recorded
//! in a file outside the data directory.

pub mod removable;
mod table;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sampan_util::bounded;

use crate::paths::record_name;
use crate::stop::Stop;
use crate::supervisor::Supervisor;
use crate::{standalone, start_record};
use sampan_base::error::{CommandError, WithContext};
use sampan_base::links::resolve_links;
use sampan_config::installed::{UNIT_DIRECTORIES, mount_unit_name};
use sampan_config::settings::NodeSettings;

/// How often the mounts are read while one is missing.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a start waits for a mount that would hide the data which it finds: twice as long as systemd waits for a disk.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(180);
/// The variable with the seconds after which a service that lacks a mount ends. systemd tries a failed mount again only
/// when it starts a unit that wants it, so such a unit sets this.
pub const RETRY_VARIABLE: &str = "SAMPAN_MOUNT_RETRY_SECONDS";
/// The records of root, and those that `sampan install` writes for another user.
const RECORDS: &str = "/etc/sampan/mounts";
/// These mounts are never late, and what is on them is not meant to last.
const TEMPORARY: [&str; 4] = ["/", "/tmp", "/run", "/dev/shm"];

/// How a wait has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitOutcome {
    /// Everything that is needed is mounted: the start goes on.
    Mounted,
    /// The process stops, perhaps to start again.
    Stopped,
}

/// What the decision needs.
#[derive(Clone, Debug, Default)]
struct MountState {
    /// The paths through which the data directory and the claims are reached, see [`resolve_links`].
    paths: Vec<PathBuf>,
    fstab_entries: Vec<table::FstabEntry>,
    mounted: Vec<PathBuf>,
    /// The file of a record, and the mount point in it.
    recorded: Option<(PathBuf, PathBuf)>,
    /// Whether the data directory has a machine's keys or a database.
    has_state: bool,
    /// Those of the two directories that have data, without symbolic links.
    occupied: Vec<PathBuf>,
}

/// A mount that is expected and not there.
struct MissingMount {
    why: String,
    /// Whether the service has been running without it, see [`is_dispensable`].
    is_dispensable: bool,
}

/// Waits until the expected mounts are there. If it had to, the service starts again: its settings and the journal of
/// upgrades were read from the empty mount point.
pub async fn wait(
    settings: &NodeSettings,
    supervisor: &Supervisor,
    stop: &mut Stop,
) -> Result<WaitOutcome, CommandError> {
    let Some(MissingMount { mut why, .. }) = check(settings).await? else {
        record_mount(&settings.data_dir);
        return Ok(WaitOutcome::Mounted);
    };
    let begun = Instant::now();
    let retry_after = retry_after(supervisor);
    let mounted = async {
        loop {
            tracing::warn!("{why}");
            supervisor.waiting(&why);
            why = loop {
                tokio::time::sleep(INTERVAL).await;
                match check(settings).await? {
                    None => return start_again().map(|()| WaitOutcome::Stopped),
                    Some(missing) if missing.is_dispensable && begun.elapsed() >= MOUNT_TIMEOUT => {
                        tracing::warn!(
                            "the mount has not come; starting with the data below its mount point"
                        );
                        start_record::end_wait();
                        return Ok::<_, CommandError>(WaitOutcome::Mounted);
                    }
                    Some(missing) if !missing.is_dispensable && begun.elapsed() >= retry_after => {
                        let text =
                            "a mount is missing, which the init system tries again with the next start";
                        return Err(CommandError::caused(text, missing.why));
                    }
                    Some(missing) if missing.why != why => break missing.why,
                    Some(_) => {}
                }
            };
        }
    };
    tokio::select! {
        waited = mounted => waited,
        () = stop.requested() => Ok(WaitOutcome::Stopped),
    }
}

/// How long this process waits for a mount that it cannot do without.
fn retry_after(supervisor: &Supervisor) -> Duration {
    if !supervisor.is_service() {
        return Duration::MAX;
    }
    let seconds = std::env::var(RETRY_VARIABLE).ok().and_then(|text| text.parse().ok());
    seconds.map_or(Duration::MAX, Duration::from_secs)
}

/// Refuses a data directory whose disk is not mounted, for a command that would change it.
pub fn require_mounted(data_dir: &Path) -> Result<(), CommandError> {
    let observed = observe(data_dir, data_dir);
    match missing(&observed, data_dir) {
        Some(why) if !is_dispensable(observed, data_dir) => {
            Err(CommandError::caused(format!("the disk of {} is missing", data_dir.display()), why))
        }
        _ => Ok(()),
    }
}

fn start_again() -> Result<(), CommandError> {
    if standalone::installed().is_none() {
        return Err(CommandError::new(
            "the data directory was mounted after its settings were read; start again",
        ));
    }
    tracing::info!("the mounts are there; starting");
    standalone::restart();
    Ok(())
}

/// Why the service must wait, if it must.
async fn check(settings: &NodeSettings) -> Result<Option<MissingMount>, CommandError> {
    let (data_dir, storage_dir) = (settings.data_dir.clone(), settings.storage_dir.clone());
    // An automounter holds up whoever looks at its directory.
    let observed = tokio::task::spawn_blocking(move || observe(&data_dir, &storage_dir)).await;
    let observed = observed.with_context(|| "failed to read the machine's mounts".to_owned())?;
    let why = missing(&observed, &settings.data_dir);
    Ok(why.map(|why| MissingMount { why, is_dispensable: is_dispensable(observed, &settings.data_dir) }))
}

fn observe(data_dir: &Path, storage_dir: &Path) -> MountState {
    // Looking into the directories also triggers an automounter, so it comes before the mounts are read.
    let has_state = has_state(data_dir);
    let has_claims = std::fs::read_dir(storage_dir).is_ok_and(|mut entries| entries.next().is_some());
    let mounted = mounted();
    // Without the kernel's table nothing is known.
    if mounted.is_empty() {
        return MountState::default();
    }
    let root = Path::new("/");
    let mut fstab_entries =
        table::fstab_entries(&bounded::read_small_string("/etc/fstab").unwrap_or_default());
    for entry in &mut fstab_entries {
        entry.point = resolve_links(root, &entry.point).pop().unwrap_or_default();
    }
    let directories = [data_dir, storage_dir].into_iter().filter_map(|path| std::path::absolute(path).ok());
    let paths: Vec<PathBuf> = directories.flat_map(|path| resolve_links(root, &path)).collect();
    fstab_entries.extend(mount_units(&paths));
    let recorded = records(data_dir).find_map(|file| {
        let point = PathBuf::from(bounded::read_small_string(&file).ok()?.strip_suffix('\n')?);
        Some((file, point))
    });
    let occupied = [(data_dir, has_state), (storage_dir, has_claims)]
        .into_iter()
        .filter(|(_, has_data)| *has_data)
        .filter_map(|(path, _)| resolve_links(root, &std::path::absolute(path).ok()?).pop());
    MountState { occupied: occupied.collect(), paths, fstab_entries, mounted, recorded, has_state }
}

/// The mounts above these paths that have units of their own. They count only for a service whose unit wants them.
fn mount_units(paths: &[PathBuf]) -> Vec<table::FstabEntry> {
    let mut entries = Vec::new();
    if std::env::var_os(RETRY_VARIABLE).is_none() {
        return entries;
    }
    for point in paths.iter().flat_map(|path| path.ancestors()).filter(|point| point.parent().is_some()) {
        let name = mount_unit_name(point);
        let mut files = UNIT_DIRECTORIES.iter().map(|directory| Path::new(directory).join(&name));
        // The first one counts, and a masked unit is a link to a device.
        let unit = files.find(|file| file.exists()).filter(|file| file.is_file());
        if unit.is_some() {
            entries.push(table::FstabEntry { point: point.to_owned(), is_manual: false, unit });
        }
    }
    entries
}

fn has_state(data_dir: &Path) -> bool {
    ["tls/machine.key", "db/state.redb"].iter().any(|name| data_dir.join(name).exists())
}

fn mounted() -> Vec<PathBuf> {
    table::mounted(&bounded::read_small_string("/proc/self/mountinfo").unwrap_or_default())
}

fn missing(observed: &MountState, data_dir: &Path) -> Option<String> {
    let is_missing = |point: &PathBuf| {
        !observed.mounted.contains(point) && observed.paths.iter().any(|place| place.starts_with(point))
    };
    let mut fstab_entries =
        observed.fstab_entries.iter().filter(|entry| !(entry.is_manual && observed.has_state));
    if let Some(entry) = fstab_entries.find(|entry| is_missing(&entry.point)) {
        let (file, cure) = match &entry.unit {
            Some(unit) => (unit.as_path(), "mask that unit"),
            None => (Path::new("/etc/fstab"), "remove its line"),
        };
        return Some(format!(
            "waiting for {} to be mounted: {} names it, and sampan keeps data there; to start without that disk, {cure}",
            entry.point.display(),
            file.display()
        ));
    }
    // With a state, the data has been moved on purpose.
    let (file, point) =
        observed.recorded.as_ref().filter(|(_, point)| !observed.has_state && is_missing(point))?;
    Some(format!(
        "waiting for {} to be mounted: the data directory {} was on it; to begin anew without that disk, remove {}",
        point.display(),
        data_dir.display(),
        file.display()
    ))
}

/// Whether each missing mount has data below its mount point, and no start is known to have found the data directory on
/// it. Then `/etc/fstab` may name a disk that is gone, and a start without it creates nothing new.
fn is_dispensable(mut observed: MountState, data_dir: &Path) -> bool {
    let (occupied, recorded) = (&observed.occupied, &observed.recorded);
    observed.fstab_entries.retain(|entry| {
        recorded.as_ref().is_some_and(|(_, point)| *point == entry.point)
            || !occupied.iter().any(|place| place.starts_with(&entry.point))
    });
    missing(&observed, data_dir).is_none()
}

/// The files that may have a data directory's record, this user's own first.
fn records(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let home = std::env::var_os("HOME").filter(|_| !rustix::process::geteuid().is_root());
    let own = home.map(|home| Path::new(&home).join(".local/state/sampan/mounts"));
    let name = record_name(data_dir);
    own.into_iter().chain([RECORDS.into()]).map(move |directory| directory.join(&name))
}

/// Records the mount that the data directory is on, or that it is on none of its own.
pub fn record_mount(data_dir: &Path) {
    let (Some(record), Some(place)) =
        (records(data_dir).next(), resolve_links(Path::new("/"), data_dir).pop())
    else {
        return;
    };
    let point = mounted().into_iter().filter(|point| place.starts_with(point)).max();
    let Some(point) = point.filter(|point| !TEMPORARY.iter().any(|name| point == Path::new(name))) else {
        // An empty directory may be a mount point whose disk is late.
        if has_state(data_dir) {
            drop(std::fs::remove_file(record));
        }
        return;
    };
    let written = (record.parent().map_or(Ok(()), std::fs::create_dir_all))
        .and_then(|()| sampan_base::text_file::replace(&record, &format!("{}\n", point.display()), 0o644));
    if let Err(error) = written {
        tracing::info!(path = %record.display(), %error, "failed to record the mount of the data directory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_waits_only_for_the_mounts_of_its_own_directories() {
        let empty = MountState {
            paths: vec!["/var/lib/sampan".into(), "/mnt/ssd/sampan".into()],
            mounted: vec!["/".into()],
            ..MountState::default()
        };
        let fstab = |text: &str| MountState { fstab_entries: table::fstab_entries(text), ..empty.clone() };
        let recorded =
            |point: &str| MountState { recorded: Some(("/record".into(), point.into())), ..empty.clone() };
        let mounted = |observed| MountState { mounted: vec!["/".into(), "/mnt/ssd".into()], ..observed };
        let with_state = |observed| MountState { has_state: true, ..observed };
        for (case, observed, waits) in [
            ("a first start", empty.clone(), false),
            ("a late disk", fstab("a /mnt/ssd ext4 nofail"), true),
            ("the link's own disk", fstab("a /var ext4 defaults"), true),
            ("data below the mount point", with_state(fstab("a /mnt/ssd ext4 nofail")), true),
            ("it has come", mounted(fstab("a /mnt/ssd ext4 nofail")), false),
            ("another disk", fstab("a /mnt/ss ext4 nofail"), false),
            ("mounted by hand", fstab("a /mnt/ssd ext4 noauto"), true),
            ("never mounted by hand", with_state(fstab("a /mnt/ssd ext4 noauto")), false),
            ("it was on a disk", recorded("/mnt/ssd"), true),
            ("that disk was emptied", mounted(recorded("/mnt/ssd")), false),
            ("the data was moved", with_state(recorded("/mnt/ssd")), false),
            ("the link was changed", recorded("/mnt/old"), false),
        ] {
            assert_eq!(missing(&observed, Path::new("/var/lib/sampan")).is_some(), waits, "{case}");
        }
    }

    #[test]
    fn a_wait_ends_only_for_a_disk_without_which_the_service_has_run() {
        let data_dir = Path::new("/mnt/ssd/sampan");
        let ran = MountState {
            paths: vec![data_dir.into(), "/mnt/claims".into()],
            fstab_entries: table::fstab_entries("a /mnt/ssd ext4 nofail"),
            mounted: vec!["/".into()],
            recorded: None,
            has_state: true,
            occupied: vec![data_dir.into()],
        };
        assert!(is_dispensable(ran.clone(), data_dir));
        for observed in [
            MountState { has_state: false, occupied: Vec::new(), ..ran.clone() },
            MountState { recorded: Some(("/record".into(), "/mnt/ssd".into())), ..ran.clone() },
            MountState { fstab_entries: table::fstab_entries("b /mnt/claims ext4 nofail"), ..ran.clone() },
        ] {
            assert!(!is_dispensable(observed, data_dir));
        }
    }
}
