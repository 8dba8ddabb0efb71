//! The Jobs of a release, by the table and the record of [`sampan_runs`].
//!
//! The switch records the runs that an update asks for. Only these are ever created, and each carries its identity, so the
//! node starts none twice. Verdicts read the record, and a Job may delete itself once that has its outcome.

use std::time::Duration;

use sampan_manifests::Target;
use sampan_runs::{Case, JobRecord, JobState, Occasion, Outcome, Run, Runs, Treatment, job_name, treatment};
use serde_json::Value;

use super::action::{Effect, Query, Version};
use super::change::Change;
use super::look::{Look, Presence};
use super::turn::{Flow, Turn, attempt, failed, pending};
use crate::model::state::{Report, Revision, Stage, Status, Step, Update};
use crate::model::workloads::{is_job, namespace_of, text, visit_containers};

/// A Job of a version.
pub(super) struct Job {
    /// Its position among the objects.
    pub(super) position: usize,
    pub(super) target: Target,
    name: String,
    pub(super) inputs: String,
    pub(super) is_suspended: bool,
    has_ttl: bool,
}

fn target(namespace: &str, name: &str) -> Target {
    Target {
        api_version: "batch/v1".to_owned(),
        kind: "Job".to_owned(),
        namespace: Some(namespace.to_owned()),
        name: name.to_owned(),
        plural: "jobs".to_owned(),
    }
}

fn is_among(jobs: &[Job], record: &JobRecord) -> bool {
    jobs.iter().any(|job| job.name == record.job && job.inputs == record.inputs)
}

/// The Jobs of a version, in their order.
pub(super) fn of(turn: &Turn<'_>, version: &Version) -> Vec<Job> {
    let mut jobs = Vec::new();
    let objects = version.job_inputs.as_ref().unwrap_or(&version.objects);
    for (position, manifest) in objects.iter().enumerate().filter(|(_, object)| is_job(object)) {
        // An image is the same input under its plain and its pinned name, and another one with other content.
        let mut pinned = manifest.clone();
        visit_containers(&mut pinned, &|container| {
            if let Some(image) = version.image(text(container, "/image"))
                && let Some(name) = container.get_mut("image")
            {
                *name = image.pinned.as_str().into();
            }
        });
        let target = target(namespace_of(manifest), text(manifest, "/metadata/name"));
        jobs.push(Job {
            position,
            target,
            name: job_name(manifest),
            inputs: sampan_runs::inputs(&pinned, objects, turn.at.uid),
            is_suspended: manifest.pointer("/spec/suspend") == Some(&Value::Bool(true)),
            has_ttl: manifest.pointer("/spec/ttlSecondsAfterFinished").is_some_and(Value::is_number),
        });
    }
    jobs
}

/// The series of all runs of a Release.
pub(super) fn series(turn: &Turn<'_>) -> String {
    format!("{}{}", Run::OF_RELEASE, turn.at.uid)
}

/// The name of a Job in the record.
pub(super) fn name_of(target: &Target) -> String {
    format!("{}/{}", target.namespace.as_deref().unwrap_or_default(), target.name)
}

/// A look at a Job, of which nothing follows unless it could be read.
fn look<'a>(turn: &Turn<'a>, job: &Job) -> Flow<&'a Look> {
    let look = turn.look(&job.target)?;
    match &look.unready {
        Some((why, _)) if look.presence == Presence::Unreadable => pending(why),
        _ => Ok(look),
    }
}

/// A record with the outcome that a look shows.
pub(super) fn observed(record: &JobRecord, look: &Look) -> JobRecord {
    let mut record = record.clone();
    if let Some(job) = &look.job {
        record.observe(&job.live, &job.pods);
    }
    record
}

fn case(occasion: Occasion, job: &Job, record: Option<&JobRecord>, look: &Look) -> Case {
    let stranger = if look.job.is_some() { JobState::Other } else { JobState::Absent };
    let state = record.map_or(stranger, |record| record.state(look.live_job()));
    Case { occasion, record: record.map(|record| record.outcome), state, is_suspended: job.is_suspended }
}

/// The record of a live Job that others have created, if it is this Job: as Helm, kubectl or an earlier version would.
fn found(turn: &Turn<'_>, version: &Version, job: &Job, runs: &Runs) -> Flow<Option<JobRecord>> {
    let Some(live) = look(turn, job)?.job.as_ref().filter(|live| !runs.knows(&live.live)) else {
        return Ok(None);
    };
    let fits = turn.seen.fits.get(&(version.clone(), job.position));
    let fits = turn.need(fits, || Query::Fits(version.clone(), job.position))?;
    Ok(fits.then(|| JobRecord::of_found(&live.live, job.inputs.clone(), &live.pods)))
}

/// The record of runs for the switch from `previous` to `version`. `is_touched` knows the positions of the objects that the
/// update changes.
pub(super) fn request(
    turn: &Turn<'_>,
    version: &Version,
    previous: &Version,
    is_touched: &dyn Fn(usize) -> bool,
) -> Flow<Runs> {
    let mut runs = turn.runs();
    let jobs = of(turn, version);
    let running = of(turn, previous);
    turn.looks(&Vec::from_iter(jobs.iter().map(|job| job.target.clone())))?;

    let mut requested = Vec::new();
    for job in &jobs {
        let look = look(turn, job)?;
        // After a version without the Job, its work may be gone. The running version may be back from a probation.
        let is_current = |record: &&JobRecord| !record.is_retired || is_among(&running, record);
        let known = runs.find(&job.name, &job.inputs).filter(is_current).map(|record| observed(record, look));
        let record = match known {
            Some(record) if record.outcome == Outcome::Succeeded => Some(record),
            // Somebody may have made a failed Job again by hand.
            known => found(turn, version, job, &runs)?.or(known),
        };
        let is_asked = turn.at.status.is_repeat() && (turn.at.site.is_none() || turn.at.status.owes_repair);
        let occasion = if is_touched(job.position) || job.has_ttl || is_asked {
            Occasion::Change
        } else {
            Occasion::NoChange
        };
        // A site that is ahead has gone on with the runs that the backup has as open, and its node knows their ends.
        let goes_on =
            turn.at.status.is_fenced() && record.as_ref().is_some_and(|it| it.outcome == Outcome::Open);
        if !goes_on && treatment(case(occasion, job, record.as_ref(), look)) == Treatment::Request {
            requested.push((job, record.clone()));
        }
        if let Some(record) = record {
            runs.put(record);
        }
    }

    runs.serial += 1;
    for (job, earlier) in requested {
        let first = || JobRecord::new(job.name.clone(), job.inputs.clone(), runs.serial);
        let record = earlier.map_or_else(first, |earlier| earlier.successor(runs.serial));
        runs.put(record);
    }
    runs.trim(&|record| is_among(&jobs, record) || is_among(&running, record));
    Ok(runs)
}

/// Whether an update asks for a run of a Job.
pub(super) fn is_requested(runs: &Runs, job: &Job) -> bool {
    runs.find(&job.name, &job.inputs).is_some_and(|record| record.serial == runs.serial)
}

/// Whether a Job has failed, or only has failed attempts.
pub(super) fn is_broken(runs: &Runs, job: &Job, look: &Look) -> bool {
    runs.find(&job.name, &job.inputs).is_none_or(|record| {
        record.outcome == Outcome::Failed || record.state(look.live_job()) == JobState::BackingOff
    })
}

/// Records the ends of the open runs, and ends the turn if there are any. It comes before their Jobs may be deleted.
pub(super) fn record_ends(turn: &mut Turn<'_>) -> Flow<()> {
    let runs = turn.runs();
    let mut has_news = false;
    for record in runs.open() {
        let (namespace, name) = record.job.split_once('/').unwrap_or_default();
        let ended = observed(record, turn.look(&target(namespace, name))?);
        if ended != *record {
            turn.changes.push(Change::Run(ended));
            has_news = true;
        }
    }
    if !has_news {
        return Ok(());
    }
    turn.pause = Duration::ZERO;
    pending("the ends of Jobs are recorded")
}

/// Records that only the runs of this version count from now on.
pub(super) fn retire_others(turn: &mut Turn<'_>, version: &Version) {
    let jobs = of(turn, version).into_iter().map(|job| (job.name, job.inputs));
    turn.changes.push(Change::Retire(jobs.collect()));
}

/// Gives each Job of a version its treatment, in the update's turn or in a rollback.
pub(super) fn treat(turn: &mut Turn<'_>, next: &Update, version: &Version, occasion: Occasion) -> Flow<()> {
    let mut runs = turn.runs();
    let mut obstacle = None;
    for job in of(turn, version) {
        let look = look(turn, &job)?;
        let record = runs.find(&job.name, &job.inputs).map(|record| observed(record, look));
        let case = case(occasion, &job, record.as_ref(), look);
        match (treatment(case), record) {
            (Treatment::Keep, _)
                if matches!(case.state, JobState::Absent | JobState::Other | JobState::Leaving) => {}
            (Treatment::Keep, _) => turn.ensure(Effect::ChangeJob(version.clone(), job.position))?,
            (Treatment::Create, Some(record)) if !record.is_found() => {
                // A suspended Job may be resumed at any time, long after the copy.
                let copy =
                    if job.is_suspended { None } else { turn.at.status.copy_covering(next, &job.target) };
                let run = Run { due: Some(next.since), copy, ..record.run(&series(turn)) };
                turn.ensure(Effect::CreateJob(version.clone(), job.position, run))?;
            }
            (Treatment::Request | Treatment::Create, _) => {
                // The node must not take it for an earlier run.
                runs.serial += 1;
                turn.changes.push(Change::Run(JobRecord::new(job.name, job.inputs, runs.serial)));
                turn.pause = Duration::ZERO;
                obstacle = Some(format!("{} is created again", job.target));
            }
            (Treatment::Delete, _) => {
                turn.ensure(Effect::DeleteJob(job.target.clone()))?;
                turn.pause = Duration::ZERO;
                obstacle = Some(format!("{} is replaced", job.target));
            }
            (Treatment::Wait, _) => {
                let why = format!("the earlier {} is being deleted, but still exists", job.target);
                if turn.age() > turn.at.spec.ready_timeout() {
                    return failed(why);
                }
                obstacle = Some(why);
            }
        }
    }
    obstacle.map_or(Ok(()), pending)
}

/// Whether the status is of a version that has applied Jobs without a record.
pub(super) fn lacks_record(status: &Status) -> bool {
    status.runs.is_none() && (status.current.is_some() || status.has_switched())
}

/// Begins the record with what the API has.
pub(super) fn begin_record(turn: &mut Turn<'_>) -> Flow<()> {
    let status = turn.at.status;
    let mut runs = Runs::default();
    let next = status.next.as_ref().filter(|next| (Step::Applying..=Step::Pruning).contains(&next.step()));
    // Those versions let a Job delete itself only after the success of its update.
    let mut revisions: Vec<(&Revision, Outcome)> = Vec::new();
    if let Some(current) = &status.current {
        let is_applied =
            next.is_none_or(|next| !next.revision.is_same(current) || next.stage == Stage::Pruning);
        let has_succeeded = is_applied && !status.has_failed(current);
        revisions.push((current, if has_succeeded { Outcome::Succeeded } else { Outcome::Open }));
    }
    if let Some(next) = next {
        let if_absent = if next.stage == Stage::Pruning { Outcome::Succeeded } else { Outcome::Open };
        // A live Job may fit both versions. Once the objects are applied, it is the new one's.
        let position = if next.step() == Step::Applying { revisions.len() } else { 0 };
        revisions.insert(position, (&next.revision, if_absent));
    }
    revisions.extend(status.probations().map(|probation| (&probation.fallback, Outcome::Succeeded)));

    let base = if status.has_switched() {
        status.fallback()
    } else {
        status.probation.as_ref().map(|it| &it.fallback)
    };
    let earlier = attempt(turn.version(base))?.map(|version| of(turn, &version)).unwrap_or_default();

    for (revision, if_absent) in revisions {
        let version = match attempt(turn.version(Some(revision)))? {
            Ok(version) => version,
            // A version that cannot be read any more must not keep the next one away.
            Err(Report::Failed(_)) => continue,
            Err(_) => return turn.version(Some(revision)).map(drop),
        };
        for job in of(turn, &version) {
            if runs.find(&job.name, &job.inputs).is_some() {
                continue;
            }
            let mut absent = JobRecord::new(job.name.clone(), job.inputs.clone(), 0);
            if !job.is_suspended {
                absent.outcome = if_absent;
            }
            let record = found(turn, &version, &job, &runs)?.unwrap_or(absent);
            // The run counts as part of update 1 if a rollback of the data would take back its work.
            runs.serial = u64::from(base.is_some() && !is_among(&earlier, &record));
            runs.put(record);
        }
    }
    runs.serial = 1;
    turn.changes.push(Change::BeginRuns(runs));
    turn.pause = Duration::ZERO;
    Ok(())
}
