//! The work of each task. Blocking.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use sampan_archive::{Capture, Report, Sink, Size, Staging, has_entries};
use sampan_util::file;
use sampan_volumes::data::{self, Outcome, PodName, Task};

use super::ClaimData;
use crate::manager::Slot;
use crate::paths::remove_tree;
use crate::pod::spec;
use crate::volumes::empty_dir;

/// A copy of at most so many bytes may use the disk's reserve.
const SMALL: u64 = 1 << 20;

/// Keeps the failed probes of held pods from counting, until it is dropped.
struct ProbePause(Vec<Arc<Slot>>);

impl ProbePause {
    /// A hold that lasts longer is stuck.
    const LIMIT: Duration = Duration::from_secs(600);

    fn begin(slots: Vec<Arc<Slot>>) -> Self {
        slots.iter().for_each(|slot| *slot.held_until.lock() = Some(Instant::now() + Self::LIMIT));
        Self(slots)
    }
}

impl Drop for ProbePause {
    fn drop(&mut self) {
        self.0.iter().for_each(|slot| *slot.held_until.lock() = Some(Instant::now()));
    }
}

impl ClaimData {
    pub(super) fn run(&self, task: &Task) -> io::Result<Outcome> {
        match task {
            Task::CheckRoom { paths } => self.check_room(paths),
            Task::Copy { copy, path } => self.copy(copy, &self.place(path)?),
            Task::BeginUpload { copy, path, entries, bytes, may_replace } => {
                let directory = self.place(path)?;
                if !may_replace && has_entries(&directory)? {
                    return Ok(Outcome::HasData);
                }
                if let Some((namespace, claim)) = sampan_volumes::directory::claim_of(&directory) {
                    let runs = &self.manager.context().runs;
                    runs.overwrite(namespace, claim);
                    runs.save();
                }
                let place = self.beside(data::COPIES, copy, &directory)?;
                let begun = self.begin_upload(copy, place, Size { entries: *entries, bytes: *bytes });
                begun.map_err(|error| self.with_obstacles(error))
            }
            Task::FinishUpload { copy } => self.finish_upload(copy),
            Task::Close { copy, path } => self.close(copy, &self.place(path)?),
            Task::Replace { copy, path } => self.replace(copy, &self.place(path)?),
            Task::Recall { copy } if self.manager.context().runs.was_put_back(copy) => Ok(Outcome::PutBack),
            Task::Recall { .. } => Ok(Outcome::Done),
            Task::Discard { copy } => {
                self.drop_upload(copy);
                self.discard(copy)
            }
            Task::Remove { path } => self.remove(path),
            Task::Recreate { path } => {
                let directory = self.place(path)?;
                if has_entries(&directory)? {
                    return Ok(Outcome::HasData);
                }
                empty_dir::create(&directory, false)?;
                self.reopen(&directory);
                Ok(Outcome::Done)
            }
        }
    }

    fn place(&self, path: &str) -> io::Result<PathBuf> {
        let directories = self.claims().directories();
        directories.place(path).ok_or_else(|| {
            let storage = directories.storage().display();
            io::Error::other(format!("{path} is not a directory that the node has provisioned in {storage}"))
        })
    }

    /// The directory of a copy, or of what it has replaced.
    pub(super) fn of_copy(&self, parent: &str, copy: &str) -> io::Result<PathBuf> {
        let is_plain = copy.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if copy.is_empty() || !is_plain {
            return Err(io::Error::other(format!("{copy:?} is not the name of a copy")));
        }
        Ok(self.storage(parent).join(copy))
    }

    /// The place of a claim's directory in [`Self::of_copy`].
    fn beside(&self, parent: &str, copy: &str, directory: &Path) -> io::Result<PathBuf> {
        Ok(self.of_copy(parent, copy)?.join(directory.file_name().unwrap_or_default()))
    }

    fn check_room(&self, paths: &[String]) -> io::Result<Outcome> {
        let mut total = Size::default();
        for path in paths {
            let size = sampan_archive::measure(&self.place(path)?);
            total.entries += size.entries;
            total.bytes += size.bytes;
        }
        let storage = self.claims().directories().storage();
        if sampan_archive::supports_reflinks(storage) {
            total.bytes = 0;
        }
        // A release that adds next to nothing may be the repair for a full disk.
        let is_small = total.on_disk() <= SMALL;
        let checked = sampan_archive::check_room(storage, total, if is_small { 0 } else { self.reserve() });
        checked.map_err(|error| self.with_obstacles(error))?;
        Ok(Outcome::Done)
    }

    /// Passes a directory to a sink, and holds the writes of its pods for the moment that it shows.
    pub(super) fn capture(
        &self,
        directory: &Path,
        work: Option<(&Path, u64)>,
        sink: &mut dyn Sink,
    ) -> io::Result<Report> {
        let real = directory.canonicalize()?;
        let hold = || {
            let runtime = &self.manager.context().config.runtime;
            let pods: Vec<String> = self.users(directory).into_iter().map(|pod| pod.uid).collect();
            let probes = ProbePause::begin(
                self.manager.all().into_iter().filter(|slot| pods.contains(&slot.uid)).collect(),
            );
            let writes = runtime.hold_writes(&real)?;
            // These end in this order.
            Ok(Box::new((runtime.freeze(&pods), writes, probes)) as sampan_archive::Hold)
        };
        Capture { directory: &real, only: &[], work, hold: &hold }.run(sink)
    }

    fn copy(&self, copy: &str, directory: &Path) -> io::Result<Outcome> {
        let place = self.beside(data::COPIES, copy, directory)?;
        if place.exists() || !directory.exists() {
            return Ok(Outcome::Done);
        }
        let users = self.users(directory);
        if self.claims().is_closed(directory) {
            self.claims().close(directory);
            if !users.is_empty() {
                return Ok(Outcome::Busy(users));
            }
        }
        let mut staging = Staging::create(&self.work(), self.reserve())?;
        let copied = self.capture(directory, None, &mut staging);
        let users = self.users(directory);
        if copied.as_ref().is_ok_and(|report| !report.is_consistent) && !users.is_empty() {
            // A Linux container could not be frozen for long enough. A database could not use such a copy.
            self.claims().close(directory);
            return Ok(Outcome::Busy(users));
        }
        self.reopen(directory);
        if !copied?.is_consistent {
            return Err(io::Error::other("a program outside the claim's pods keeps changing it"));
        }
        staging.commit(&place)?;
        Ok(Outcome::Done)
    }

    /// Closes a directory unless there is nothing to replace it with.
    fn close(&self, copy: &str, directory: &Path) -> io::Result<Outcome> {
        if self.beside(data::COPIES, copy, directory)?.try_exists()? {
            self.claims().close(directory);
            return Ok(Outcome::Busy(self.users(directory)));
        }
        let kept = self.beside(data::REPLACED, copy, directory)?;
        Ok(if kept.exists() { Outcome::Replaced(kept.display().to_string()) } else { Outcome::NoCopy })
    }

    fn replace(&self, copy: &str, directory: &Path) -> io::Result<Outcome> {
        match self.close(copy, directory)? {
            Outcome::Busy(users) if users.is_empty() => {}
            other => return Ok(other),
        }
        let kept = self.beside(data::REPLACED, copy, directory)?;
        // This comes first: a record of work that the data lacks would be a false success.
        let runs = &self.manager.context().runs;
        runs.put_back(copy);
        runs.save();
        let swapped = sampan_archive::replace(&self.beside(data::COPIES, copy, directory)?, directory, &kept);
        self.reopen(directory);
        swapped?;
        self.remove_if_empty(copy)?;
        // After a power cut between the two renames, an earlier attempt has kept the data.
        if !kept.exists() {
            return Ok(Outcome::Done);
        }
        tracing::warn!(path = %directory.display(), kept = %kept.display(), "replaced the data of a claim");
        Ok(Outcome::Replaced(kept.display().to_string()))
    }

    fn discard(&self, copy: &str) -> io::Result<Outcome> {
        let directory = self.of_copy(data::COPIES, copy)?;
        for entry in std::fs::read_dir(&directory).into_iter().flatten().flatten() {
            self.reopen(&entry.path());
        }
        // Half a copy must never be put back, so it loses its name first.
        let doomed = self.work().join(copy);
        if directory.exists() {
            file::make_private_dir(&self.work())?;
            remove_tree(&doomed)?;
            file::commit(&directory, &doomed, file::Durability::Full)?;
        }
        remove_tree(&doomed)?;
        self.remove_if_empty(copy)?;
        Ok(Outcome::Done)
    }

    fn remove_if_empty(&self, copy: &str) -> io::Result<()> {
        for directory in [self.of_copy(data::COPIES, copy)?, self.storage(data::COPIES)] {
            // This fails for a directory with other copies.
            drop(std::fs::remove_dir(directory));
        }
        Ok(())
    }

    /// The pods that have mounted a directory, and have not ended.
    pub(super) fn users(&self, directory: &Path) -> Vec<PodName> {
        let mut users = Vec::new();
        for slot in self.manager.all() {
            let is_open =
                self.claims().of_pod(&slot.uid).iter().any(|(_, claim)| Path::new(&claim.path) == directory);
            let pod = slot.pod();
            let has_mounted = is_open && slot.volumes().values().any(|volume| volume.path == directory);
            // A Linux container outlives a restart of the node, which learns of its volumes only later.
            if has_mounted || (!slot.has_volumes() && still_runs_on(&pod, directory)) {
                let mut owners = pod.metadata.owner_references.iter().flatten();
                users.push(PodName {
                    namespace: spec::namespace(&pod).to_owned(),
                    name: spec::name(&pod).to_owned(),
                    uid: slot.uid.clone(),
                    is_replaced: owners.any(|owner| owner.controller == Some(true)),
                });
            }
        }
        users
    }

    /// Opens a directory again, and lets the pods that wait for volumes try at once.
    fn reopen(&self, directory: &Path) {
        self.claims().reopen(directory);
        let waiting = self.manager.all().into_iter().filter(|slot| !slot.has_volumes());
        self.manager.references_changed(&waiting.map(|slot| slot.uid.clone()).collect());
    }
}

/// Whether a pod names the claim of a directory, and its status has a container that runs.
fn still_runs_on(pod: &Pod, directory: &Path) -> bool {
    let mut volumes = spec::spec(pod).into_iter().flat_map(|spec| spec.volumes.iter().flatten());
    let names_claim = volumes.any(|volume| {
        let claim = volume.persistent_volume_claim.as_ref();
        claim.is_some_and(|claim| {
            sampan_volumes::directory::claim_of(directory) == Some((spec::namespace(pod), &claim.claim_name))
        })
    });
    let mut statuses = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    names_claim && statuses.any(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()))
}
