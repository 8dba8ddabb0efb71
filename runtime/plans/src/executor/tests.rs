use std::io::{BufRead as _, BufReader, Write as _};
use std::time::Duration;

use sampan_bundle::PrivateKey;
use sampan_meter::{Cap, Meter, Plan};
use tempfile::TempDir;

use super::*;
use crate::protocol::{Fetch, Location, Stage};

struct Site {
    directory: TempDir,
    key: PrivateKey,
    executor: Executor,
}

impl Site {
    fn new() -> Self {
        let (directory, (private, public)) =
            (tempfile::tempdir().unwrap(), sampan_bundle::generate().unwrap());
        std::fs::write(directory.path().join("key.pub"), public).unwrap();
        let executor = Executor::new(ExecutorConfig {
            data_dir: directory.path().to_owned(),
            key: directory.path().join("key.pub"),
            version: "1.0.0",
            arch: "arm64".to_owned(),
            obstacle: None,
            is_server: true,
            meter: Meter::default(),
        });
        executor.0.running.set(Ok("1".repeat(64))).unwrap();
        Self { directory, key: PrivateKey::parse(&private).unwrap(), executor }
    }

    /// Writes a signed file; returns the order to fetch it.
    fn publish(&self, name: &str, key: &PrivateKey) -> Action {
        let path = self.directory.path().join(name);
        std::fs::write(&path, name).unwrap();
        std::fs::write(path.with_extension("sig"), sampan_upgrade::sign(&path, key).unwrap()).unwrap();
        let location = Location::File(path.display().to_string());
        Action::Fetch(Fetch { arch: "arm64".to_owned(), location, signature: None })
    }

    async fn call(&self, job: &str, action: &Action) -> Report {
        let request = json!(Request { job: job.to_owned(), action: action.clone() });
        serde_json::from_value(self.executor.call(request).await.unwrap()).unwrap()
    }

    async fn outcome(&self, job: &str, action: &Action) -> Progress {
        loop {
            match self.call(job, action).await.progress.unwrap() {
                Progress::Working(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                progress => return progress,
            }
        }
    }
}

fn other_key() -> PrivateKey {
    PrivateKey::parse(&sampan_bundle::generate().unwrap().0).unwrap()
}

#[tokio::test]
async fn a_servers_download_counts_towards_its_data_cap_and_waits_at_it() {
    let site = Site::new();
    let meter = &site.executor.0.config.meter;
    meter.set_annotated(Plan { cap: Some(Cap::Bytes(3)), reset_day: None });
    site.publish("one", &site.key);
    let signature = std::fs::read_to_string(site.directory.path().join("one.sig")).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let location = Location::Url(format!("http://{}/one", listener.local_addr().unwrap()));
    std::thread::spawn(move || {
        let mut stream = listener.accept().unwrap().0;
        BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\none").unwrap();
    });
    let fetch = Action::Fetch(Fetch { arch: "arm64".to_owned(), location, signature: Some(signature) });
    assert!(matches!(site.outcome("first", &fetch).await, Progress::Fetched(_)));
    assert_eq!(meter.used().total(), 3);

    site.publish("two", &site.key);
    let signature = std::fs::read_to_string(site.directory.path().join("two.sig")).ok();
    let Action::Fetch(order) = fetch else { panic!() };
    let waiting = site.outcome("second", &Action::Fetch(Fetch { signature, ..order })).await;
    assert!(matches!(&waiting, Progress::Retrying(why) if why.contains("data cap")), "{waiting:?}");
}

#[tokio::test]
async fn a_server_keeps_the_last_two_binaries() {
    let (site, mut digests) = (Site::new(), Vec::new());
    for (seconds, name) in [(1, "one"), (2, "two"), (3, "three")] {
        let Progress::Fetched(binary) = site.outcome(name, &site.publish(name, &site.key)).await else {
            panic!()
        };
        let path = site.executor.locate(&binary.sha256).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), name);
        File::open(path).unwrap().set_modified(std::time::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
        digests.push(binary.sha256);
    }
    let kept: Vec<bool> = digests.iter().map(|digest| site.executor.locate(digest).is_some()).collect();
    assert_eq!(kept, [false, true, true]);
}

#[tokio::test]
async fn a_wrong_key_or_a_changed_byte_fails_and_an_incomplete_file_is_waited_for() {
    let site = Site::new();
    let foreign = site.outcome("1", &site.publish("foreign", &other_key())).await;
    assert!(matches!(&foreign, Progress::Failed(why) if why.contains("another key")), "{foreign:?}");
    let fetch = site.publish("abc", &site.key);
    std::fs::write(site.directory.path().join("abc"), "abd").unwrap();
    let changed = site.outcome("2", &fetch).await;
    assert!(matches!(&changed, Progress::Failed(why) if why.contains("does not match")), "{changed:?}");
    assert_eq!(site.directory.path().join("runtime/upgrade/binaries/arm64").read_dir().unwrap().count(), 0);
    std::fs::write(site.directory.path().join("abc"), "ab").unwrap();
    assert!(matches!(site.outcome("3", &fetch).await, Progress::Retrying(_)));
}

#[tokio::test(start_paused = true)]
async fn a_machine_verifies_with_its_own_key_and_forgets_a_job_that_nobody_asks_about() {
    let site = Site::new();
    site.publish("foreign", &other_key());
    let signature = std::fs::read_to_string(site.directory.path().join("foreign.sig")).unwrap();
    let (timeout, settle) = (Duration::ZERO, Duration::ZERO);
    let stage = Action::Stage(Stage { version: "2.0.0".to_owned(), signature, timeout, settle });
    assert!(matches!(site.outcome("1", &stage).await, Progress::Failed(why) if why.contains("another key")));
    assert!(matches!(site.call("1", &Action::Begin).await.progress, Some(Progress::Failed(_))));
    tokio::time::sleep(job::LEASE * 2).await;
    std::fs::remove_file(site.directory.path().join("key.pub")).unwrap();
    let report = site.call("1", &Action::Begin).await;
    assert_eq!((report.progress, report.has_key), (None, false));
    assert!(report.obstacle.unwrap().contains("--upgrade-key"));
}
