//! Backups by schedule.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use sampan_backup::{
    Attempt, BackupError, Catalog, Destination, Listed, Location, Observer, Origin, Outcome, PartsSource,
    Piece, Prepared, Required, Runner, SaveOptions, list, save, shared_file, status,
};
use sampan_store::Storage;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::s3;
use crate::s3_server::{Server, Trouble};
use crate::support::*;

/// Each outcome in a word.
#[derive(Default)]
struct Outcomes(std::sync::Mutex<Vec<&'static str>>);

#[async_trait::async_trait]
impl Observer for Outcomes {
    async fn admit(&self, _: &Destination) -> Result<(), BackupError> {
        Ok(())
    }

    async fn record(&self, _: &Destination, _: Timestamp, outcome: Outcome) {
        self.0.lock().unwrap().push(match outcome {
            Outcome::Saved { flaws, .. } if flaws.is_empty() => "sound",
            Outcome::Saved { .. } => "flawed",
            Outcome::Failed(_) => "failed",
        });
    }
}

/// A source with one claim, which ends as a function says.
struct Claim<F>(F);

#[async_trait::async_trait]
impl<F: Fn(Attempt) -> Result<Piece, BackupError> + Send + Sync> PartsSource for Claim<F> {
    async fn begin(&self, attempt: Attempt, _: &Destination) -> Result<Prepared, BackupError> {
        let parts = Box::pin(futures::stream::iter([Ok(Piece::Begin("claim".into())), self.0(attempt)]));
        Ok(Prepared { parts, shared: Vec::new() })
    }

    async fn has_returned(&self, was_missing: &(dyn for<'a> Fn(&'a str) -> bool + Sync)) -> bool {
        was_missing("claim") && matches!(self.0(Attempt::Last), Ok(Piece::End))
    }
}

fn claim(
    end: impl Fn(Attempt) -> Result<Piece, BackupError> + Send + Sync + 'static,
) -> Arc<dyn PartsSource> {
    Arc::new(Claim(end))
}

/// A source whose backups need the shared file with the ID that a channel has.
struct Sharing(watch::Receiver<&'static str>);

#[async_trait::async_trait]
impl PartsSource for Sharing {
    async fn begin(&self, _: Attempt, destination: &Destination) -> Result<Prepared, BackupError> {
        let id = *self.0.borrow();
        destination
            .at(shared_file::name(id))
            .replace(Box::pin(futures::stream::iter([Ok("bundle".into())])))
            .await?;
        Ok(Prepared { parts: Box::pin(futures::stream::empty()), shared: vec![id.to_owned()] })
    }

    fn owns(&self, id: &str) -> bool {
        id != "foreign"
    }
}

/// A runner whose wall clock begins on 21 November 2026 and goes with tokio's, which is paused.
fn runner(
    storage: Arc<dyn Storage>,
    destination: Destination,
    schedule: &str,
) -> (Runner, watch::Sender<bool>) {
    let (leads, receiver) = watch::channel(true);
    let begin: Timestamp = "2026-11-21T00:00:30Z".parse().unwrap();
    let origin = Instant::now();
    let clock = move || begin + jiff::SignedDuration::try_from(origin.elapsed()).unwrap();
    let runner = Runner {
        observer: Arc::new(Outcomes::default()),
        parts: None,
        private: None,
        storage,
        destinations: vec![destination],
        schedule: schedule.parse().unwrap(),
        retention: "3".parse().unwrap(),
        origin: self::origin(),
        seal: None,
        leads: receiver,
        clock: Arc::new(clock),
    };
    (runner, leads)
}

fn start(runner: Runner) -> CancellationToken {
    let cancel = CancellationToken::new();
    tokio::spawn(runner.run(cancel.clone()));
    cancel
}

fn directory(path: &Path) -> Destination {
    Destination::Directory(path.to_owned())
}

async fn times(destination: &Destination) -> Vec<String> {
    list(destination)
        .await
        .unwrap()
        .iter()
        .rev()
        .map(|one: &Listed| one.time.strftime("%d %H:%M").to_string())
        .collect()
}

async fn hours(hours: u64) {
    tokio::time::sleep(Duration::from_secs(hours * 3_600)).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_complete_backup_outlasts_the_retention() {
    let dir = tempfile::tempdir().unwrap();
    let destination = directory(dir.path());
    let (mut runner, _leads) = runner(Arc::new(store(10, 100).await), destination.clone(), "0 */6 * * *");
    let (is_offline, offline) = watch::channel(false);
    runner.parts = Some(claim(move |_| {
        Ok(if *offline.borrow() { Piece::Failure("offline".to_owned()) } else { Piece::End })
    }));
    let _cancel = start(runner);
    hours(13).await;
    is_offline.send_replace(true);
    hours(24).await;
    assert_eq!(times(&destination).await, ["21 12:00", "22 00:00", "22 06:00", "22 12:00"]);
    is_offline.send_replace(false);
    hours(18).await;
    assert_eq!(names(dir.path()).len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_backup_is_repeated_when_a_missing_claim_returns_and_costs_no_older_one() {
    let dir = tempfile::tempdir().unwrap();
    let destination = directory(dir.path());
    let (mut runner, _leads) = runner(Arc::new(store(10, 100).await), destination.clone(), "0 */6 * * *");
    let (set_end, end) = watch::channel(Piece::End);
    runner.parts = Some(claim(move |_| Ok(end.borrow().clone())));
    let _cancel = start(runner);
    hours(13).await;
    set_end.send_replace(Piece::Failure("starting".to_owned()));
    hours(5).await;
    assert_eq!(times(&destination).await, ["21 06:00", "21 12:00", "21 18:00"]);
    set_end.send_replace(Piece::End);
    hours(1).await;
    let mut catalog =
        Catalog::new(destination.clone(), origin().cluster, Required { keys: false, parts: true });
    let all = catalog.list().await.unwrap();
    assert!(all.len() == 3 && all.iter().all(|backup| backup.is_sound()), "{all:?}");
    assert_eq!(times(&destination).await[..2], ["21 06:00", "21 12:00"]);
    hours(5).await;
    assert_eq!(times(&destination).await[2], "22 00:00");

    let mut with_keys = Catalog::new(destination, origin().cluster, Required { keys: true, parts: true });
    assert!(!with_keys.list().await.unwrap()[0].is_sound());
}

#[tokio::test(start_paused = true)]
async fn a_shared_file_stays_as_long_as_a_backup_needs_it() {
    let dir = tempfile::tempdir().unwrap();
    let destination = directory(dir.path());
    let (mut runner, _leads) = runner(Arc::new(store(10, 100).await), destination.clone(), "@hourly");
    let (set_id, id) = watch::channel("1");
    runner.parts = Some(Arc::new(Sharing(id)));
    for id in ["foreign", "orphan"] {
        std::fs::write(dir.path().join(shared_file::name(id)), "bundle").unwrap();
    }
    let shared = || {
        Vec::from_iter(names(dir.path()).iter().filter_map(|name| shared_file::id(name)).map(str::to_owned))
    };
    let _cancel = start(runner);
    hours(1).await;
    let first = list(&destination).await.unwrap().remove(0).name;
    std::fs::rename(dir.path().join(first), dir.path().join("kept")).unwrap();
    for id in ["2", "3", "3"] {
        set_id.send_replace(id);
        hours(1).await;
    }
    assert_eq!(shared(), ["1", "2", "3", "foreign"]);
    hours(1).await;
    assert_eq!(shared(), ["1", "3", "foreign"]);

    std::fs::remove_file(dir.path().join(shared_file::name("3"))).unwrap();
    let mut catalog = Catalog::new(destination, origin().cluster, Required { keys: false, parts: true });
    assert!(!catalog.list().await.unwrap()[0].is_sound());
}

#[tokio::test(start_paused = true)]
async fn the_last_copy_of_a_claim_stays_even_if_it_is_in_doubt() {
    let dir = tempfile::tempdir().unwrap();
    let destination = directory(dir.path());
    let (mut runner, _leads) = runner(Arc::new(store(10, 100).await), destination.clone(), "0 */6 * * *");
    let (set_end, end) = watch::channel(Piece::Doubt("it was changed".to_owned()));
    runner.parts = Some(claim(move |_| Ok(end.borrow().clone())));
    let _cancel = start(runner);
    hours(13).await;
    set_end.send_replace(Piece::Failure("offline".to_owned()));
    hours(24).await;
    assert_eq!(times(&destination).await, ["21 12:00", "22 00:00", "22 06:00", "22 12:00"]);
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_updates_keep_overtaking_is_saved_in_doubt() {
    let dir = tempfile::tempdir().unwrap();
    let (mut runner, _leads) = runner(Arc::new(store(10, 100).await), directory(dir.path()), "0 */6 * * *");
    let outcomes = Arc::new(Outcomes::default());
    runner.observer = outcomes.clone();
    runner.parts = Some(claim(|attempt| match attempt {
        Attempt::Repeatable => Err(BackupError::Outdated { why: "an update".to_owned() }),
        Attempt::Last => Ok(Piece::Doubt("an update".to_owned())),
    }));
    let _cancel = start(runner);
    hours(7).await;
    assert_eq!(*outcomes.0.lock().unwrap(), ["flawed"]);
}

#[tokio::test(start_paused = true)]
async fn on_a_full_disk_old_backups_give_way_but_never_the_last_one() {
    let dir = tempfile::tempdir().unwrap();
    let destination = directory(dir.path());
    let (mut runner, _leads) = runner(Arc::new(store(10, 100).await), destination.clone(), "0 */6 * * *");
    let (set_room, room) = watch::channel(2);
    let path = dir.path().to_owned();
    runner.parts = Some(claim(move |_| match names(&path).len() < *room.borrow() {
        true => Ok(Piece::End),
        false => Err(BackupError::NoSpace { at: "the stick".to_owned() }),
    }));
    let _cancel = start(runner);
    hours(19).await;
    assert_eq!(times(&destination).await, ["21 12:00", "21 18:00"]);
    set_room.send_replace(1);
    hours(12).await;
    assert_eq!(times(&destination).await, ["21 18:00"]);
}

#[tokio::test(start_paused = true)]
async fn backups_come_at_their_times_and_the_oldest_go() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(store(10, 100).await);
    let destination = directory(&dir.path().join("made/by/it"));
    let (runner, _leads) = runner(store.clone(), destination.clone(), "0 */6 * * *");
    let cancel = start(runner);
    hours(5).await;
    assert_eq!(times(&destination).await, Vec::<String>::new(), "the first is made at the next time");
    hours(8).await;
    assert_eq!(times(&destination).await, ["21 06:00", "21 12:00"]);
    hours(24).await;
    assert_eq!(times(&destination).await, ["22 00:00", "22 06:00", "22 12:00"]);
    let newest = list(&destination).await.unwrap().remove(0);
    assert_eq!(newest.name, format!("sampan-edge-1-20261122T120000Z-{}.snapshot", store.revision()));
    let location = Location { destination: destination.clone(), name: newest.name };
    assert_eq!(restored(&location, None).await, contents(&*store).await);
    cancel.cancel();
    hours(24).await;
    assert_eq!(times(&destination).await.last().unwrap(), "22 12:00", "nothing after the end");
}

#[tokio::test(start_paused = true)]
async fn only_the_leader_makes_backups_and_missed_times_are_made_up_for_once() {
    let dir = tempfile::tempdir().unwrap();
    let destination = directory(dir.path());
    let (runner, leads) = runner(Arc::new(store(10, 100).await), destination.clone(), "@hourly");
    let _cancel = start(runner);
    hours(2).await;
    assert_eq!(times(&destination).await, ["21 01:00", "21 02:00"]);
    leads.send(false).unwrap();
    hours(5).await;
    assert_eq!(times(&destination).await.len(), 2);
    leads.send(true).unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(times(&destination).await, ["21 01:00", "21 02:00", "21 07:00"], "one for five");
}

#[tokio::test(start_paused = true)]
async fn other_files_and_other_clusters_backups_are_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let destination = directory(dir.path());
    let store = Arc::new(store(10, 100).await);
    let other = Origin { cluster: "other".into(), ..origin() };
    let foreign = SaveOptions { origin: other, ..options() };
    let mut names = Vec::new();
    for day in 1..=4 {
        let name = format!("sampan-edge-9-202611{day:02}T000000Z-{day}.snapshot");
        let location = Location { destination: destination.clone(), name: name.clone() };
        save(&*store, &location, &foreign).await.unwrap();
        names.push(name);
    }
    std::fs::write(dir.path().join("sampan-edge-1-20200101T000000Z-1.snapshot"), "not one").unwrap();
    std::fs::write(dir.path().join("notes.txt"), "mine").unwrap();
    names.extend(["sampan-edge-1-20200101T000000Z-1.snapshot".to_owned(), "notes.txt".to_owned()]);
    let (runner, _leads) = runner(store, destination, "@hourly");
    let _cancel = start(runner);
    hours(8).await;
    let left = self::names(dir.path());
    assert!(names.iter().all(|name| left.contains(name)), "{left:?}");
    assert_eq!(left.len(), names.len() + 3);
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_tried_again_before_the_next_time() {
    let dir = tempfile::tempdir().unwrap();
    let blocked = dir.path().join("blocked");
    let destination = directory(&blocked);
    let (runner, _leads) = runner(Arc::new(store(10, 100).await), destination.clone(), "@daily");
    let _cancel = start(runner);
    hours(1).await;
    std::fs::write(&blocked, "a file where the directory should be").unwrap();
    hours(24).await;
    assert!(blocked.is_file(), "the backup of midnight failed");
    std::fs::remove_file(&blocked).unwrap();
    hours(1).await;
    let times = times(&destination).await;
    assert_eq!(times.len(), 1, "{times:?}");
    assert!(times[0].starts_with("22 0"), "{times:?}");
}

#[tokio::test]
async fn what_cannot_be_read_keeps_no_backup_from_being_made() {
    let dir = tempfile::tempdir().unwrap();
    let (server, address) = Server::start().await;
    let destination = s3::bucket(address, dir.path());
    let store = Arc::new(store(10, 100).await);
    for day in 1..=2 {
        let name = format!("sampan-edge-2-202611{day:02}T000000Z-{day}.snapshot");
        save(&*store, &Location { destination: destination.clone(), name }, &options()).await.unwrap();
    }
    // The newest is archived.
    server.fail(|what, count| (what == "get" && count % 2 == 1).then_some(Trouble::Answer(403)));
    let (runner, _leads) = runner(store, destination.clone(), "@daily");
    let _cancel = start(runner);
    for _ in 0..1_000 {
        if server.objects().len() == 3 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(times(&destination).await, ["01 00:00", "02 00:00", "21 00:00"]);
}

#[tokio::test]
async fn retention_works_in_a_bucket_too() {
    let dir = tempfile::tempdir().unwrap();
    let (server, address) = Server::start().await;
    let destination = s3::bucket(address, dir.path());
    let store = Arc::new(store(10, 100).await);
    for day in 1..=5 {
        let name = format!("sampan-edge-2-202611{day:02}T000000Z-{day}.snapshot");
        save(&*store, &Location { destination: destination.clone(), name }, &options()).await.unwrap();
    }
    server.fail(|what, count| (what == "put" && count == 1).then_some(Trouble::Answer(500)));
    // The last was on the fifth, and now it is the twenty-first: one is due.
    let (mut runner, _leads) = runner(store, destination.clone(), "@daily");
    runner.seal = Some(seal());
    let _cancel = start(runner);
    for _ in 0..200 {
        if list(&destination).await.unwrap().len() == 3
            && server.requests().iter().any(|one| one.starts_with("delete "))
        {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(times(&destination).await, ["04 00:00", "05 00:00", "21 00:00"]);
    let newest =
        Location { destination: destination.clone(), name: list(&destination).await.unwrap().remove(0).name };
    assert!(status(&newest, Some(&passphrase())).await.unwrap().opened);
    assert_eq!(server.unfinished(), 0);
}
