//! Edits and restarts, with real files and the real engine.

use std::fs;
use std::path::Path;

use super::*;
use crate::engine::Action;

/// A container with the directories `scripts` and `data`, and a clock that only the test moves.
struct Container {
    versions: Versions,
    now: Instant,
    /// For each version that fails to load.
    blame: Blame,
}

impl Container {
    fn start(root: &Path) -> Self {
        let time = Duration::from_secs(600);
        let limits = Limits {
            heap_bytes: 4 << 20,
            call_timeout: time,
            busy_timeout: time,
            ..crate::engine::tests::LIMITS
        };
        let now = Instant::now();
        let backup = Some(root.join("data/last-valid"));
        let versions = Versions::new(
            root.join("scripts"),
            "main.js".into(),
            backup,
            limits,
            Rc::new(Zones::new(None)),
            now,
        );
        Self { versions, now, blame: Blame::Files }
    }

    /// Lets time pass, and returns how many versions were then loaded or refused.
    fn run(&mut self, seconds: u64) -> usize {
        self.now += Duration::from_secs(seconds);
        let mut count = 0;
        while self.versions.check(CallId(1), self.now) {
            count += 1;
            match self.versions.candidate.as_mut().unwrap().script.take_actions().as_slice() {
                [Action::Finish(_, Ok(_))] => _ = self.versions.accept(self.now),
                [Action::Finish(_, Err(why))] => self.versions.reject(why, self.blame, self.now),
                other => panic!("{other:?}"),
            }
            self.versions.clean_up(self.now);
        }
        count
    }

    fn running(&mut self) -> Option<String> {
        self.versions.working().map(|script| script.source().text("value.js").unwrap())
    }

    fn problems(&self) -> String {
        let problems = self.versions.problems(self.now);
        let show =
            |problem: &Problem| format!("{} {:?} {}\n", problem.reason, problem.cause, problem.message);
        problems.iter().map(show).collect()
    }
}

fn pod(value: &str) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("scripts")).unwrap();
    fs::create_dir(root.path().join("data")).unwrap();
    fs::write(root.path().join("scripts/main.js"), "import './value.js';").unwrap();
    edit(root.path(), value);
    root
}

/// Each edit of a test has another length, since its time may be that of the one before.
fn edit(root: &Path, value: &str) {
    fs::write(root.join("scripts/value.js"), value).unwrap();
}

#[test]
fn the_last_valid_version_goes_on_with_all_its_files_also_after_a_restart() {
    let root = pod("1");
    let mut container = Container::start(root.path());
    assert_eq!(container.run(0), 1);
    assert_eq!(container.problems(), "");
    edit(root.path(), "\nconst password = 'secret' +;");
    assert_eq!(container.run(2), 1);
    let mut restarted = Container::start(root.path());
    assert_eq!(restarted.run(0), 2);
    for container in [&mut container, &mut restarted] {
        assert_eq!(container.run(60), 0);
        assert_eq!(container.running().unwrap(), "1");
        let problems = container.problems();
        assert!(problems.starts_with("InvalidConfiguration Settings"), "{problems}");
        assert!(
            problems.contains("goes on: value.js:2: SyntaxError") && !problems.contains("secret"),
            "{problems}"
        );
    }
    // Undoing the edit needs no new version.
    edit(root.path(), "1");
    assert_eq!(restarted.run(2), 0);
    assert_eq!(restarted.problems(), "");
    edit(root.path(), "22");
    assert_eq!(container.run(2), 1);
    assert_eq!(container.problems(), "");

    fs::remove_dir_all(root.path().join("scripts")).unwrap();
    let mut restarted = Container::start(root.path());
    restarted.run(0);
    assert_eq!(restarted.running().unwrap(), "22");
    assert!(restarted.problems().contains("failed to read"));
}

#[test]
fn without_a_valid_version_the_problem_stays_until_the_next_edit() {
    let root = pod("(");
    fs::create_dir(root.path().join("data/last-valid")).unwrap();
    fs::write(root.path().join("data/last-valid/script"), "damaged").unwrap();
    let mut container = Container::start(root.path());
    assert_eq!([container.run(0), container.run(2), container.run(30)], [1, 0, 1]);
    assert_eq!(container.running(), None);
    let problems = container.problems();
    assert!(problems.contains("no script is running") && problems.contains("DataLost"), "{problems}");
    edit(root.path(), "22");
    container.run(3600);
    assert_eq!(container.running().unwrap(), "22");
    assert_eq!(container.problems(), "");
}

#[test]
fn an_edit_that_waits_for_a_peer_is_tried_again_with_the_same_message() {
    let root = pod("1");
    let mut container = Container::start(root.path());
    container.run(0);
    container.blame = Blame::Peer;
    edit(root.path(), "throw new Error(crypto.randomUUID());");
    container.run(2);
    let problems = container.problems();
    assert!(problems.starts_with("PeerUnreachable Peer"), "{problems}");
    assert_eq!([2, 2, 6, 2, 16, 28, 2].map(|seconds| container.run(seconds)), [0, 1, 0, 1, 1, 0, 1]);
    assert_eq!(container.problems(), problems);
    assert_eq!(container.running().unwrap(), "1");
}

#[test]
fn a_copy_that_cannot_be_written_is_a_problem_until_it_can() {
    let root = pod("1");
    let directory = root.path().join("data/last-valid");
    fs::write(&directory, "").unwrap();
    let mut container = Container::start(root.path());
    container.run(0);
    assert_eq!(container.running().unwrap(), "1");
    assert!(container.problems().starts_with("StorageFull Other"));
    fs::remove_file(&directory).unwrap();
    container.run(30);
    assert_eq!(container.problems(), "");
    assert!(directory.join("script").exists());
}

#[test]
fn the_copy_of_version_0_6_is_read() {
    let root = pod("((");
    let copy = b"\x07\0\0\0main.js\x07\0\0\0main.js\0\0\0\0\x08\0\0\0value.js\x01\0\0\x006\x04\0\0\0\xb4\xeb\x99\xd9";
    fs::create_dir(root.path().join("data/last-valid")).unwrap();
    fs::write(root.path().join("data/last-valid/script"), copy).unwrap();
    let mut container = Container::start(root.path());
    container.run(0);
    assert_eq!(container.running().unwrap(), "6");
}

#[test]
fn a_copy_that_is_too_large_is_damage() {
    let root = pod("1");
    Container::start(root.path()).run(0);
    edit(root.path(), "((");
    let inflate = |name: &str| {
        let path = root.path().join("data/last-valid").join(name);
        fs::File::create(&path).unwrap().set_len(3 << 20).unwrap();
        path
    };
    inflate("script.copy");
    let mut container = Container::start(root.path());
    container.run(0);
    assert_eq!(container.running().unwrap(), "1");
    let files = ["script", "script.copy"].map(inflate);
    let mut container = Container::start(root.path());
    container.run(0);
    assert!(container.problems().contains("DataLost"));
    assert!(!files.iter().any(|file| file.exists()));
}

#[test]
fn the_copy_is_no_edit_of_a_script_on_the_same_volume() {
    let root = pod("1");
    fs::remove_dir(root.path().join("data")).unwrap();
    std::os::unix::fs::symlink("scripts", root.path().join("data")).unwrap();
    let mut container = Container::start(root.path());
    assert_eq!([container.run(0), container.run(2)], [1, 0]);
}

#[test]
fn an_edit_that_fits_only_alone_is_taken_up_and_one_that_never_fits_interrupts_once() {
    let root = pod("globalThis.table = new Uint8Array(2.5e6);");
    let mut container = Container::start(root.path());
    container.run(0);
    let fitting = "globalThis.table = new Uint8Array(2500000);";
    edit(root.path(), fitting);
    assert_eq!(container.run(2), 2);
    assert_eq!(container.running().unwrap(), fitting);
    assert_eq!(container.problems(), "");

    container.blame = Blame::Surroundings;
    edit(root.path(), "new Uint8Array(5e6);");
    assert_eq!([container.run(2), container.run(30)], [3, 1]);
    assert_eq!(container.running().unwrap(), fitting);
    assert!(container.problems().contains("out of memory"));
}

#[test]
fn files_are_an_edit_only_of_another_valid_version_also_after_a_restart() {
    let root = pod("1");
    let is_edit = || {
        let source = Source::read(&root.path().join("scripts"), "main.js").unwrap();
        Container::start(root.path()).versions.is_edit(&source, Instant::now())
    };
    assert!(!is_edit());
    Container::start(root.path()).run(0);
    assert!(!is_edit());
    edit(root.path(), "22");
    assert!(is_edit());
}
