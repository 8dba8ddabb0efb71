//! Copies of real directories, through a stream and directly.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::record::Kind;
use crate::*;

fn no_hold() -> std::io::Result<Hold> {
    Ok(Box::new(()))
}

fn unpack(stream: &[u8], work: &Path, place: &Path) -> std::io::Result<Report> {
    let mut staging = Staging::create(work, 0)?;
    let mut parser = Parser::default();
    for piece in stream.chunks(1000) {
        parser.push(piece, Some(&mut staging))?;
    }
    let (report, _) = parser.finish()?;
    staging.commit(place).map(|()| report)
}

#[test]
fn a_copy_has_contents_links_modes_times_and_holes_with_and_without_a_spool() {
    let temporary = tempfile::tempdir().unwrap();
    let [original, work] = ["original", "work"].map(|name| temporary.path().join(name));
    fs::create_dir_all(original.join("a/empty")).unwrap();
    let large: Vec<u8> = (0..200_000_u32).map(|number| (number % 251) as u8).collect();
    fs::write(original.join("a/large"), &large).unwrap();
    fs::hard_link(original.join("a/large"), original.join("second name")).unwrap();
    symlink("/etc/passwd", original.join("link")).unwrap();
    std::os::unix::net::UnixListener::bind(original.join("socket")).unwrap();
    let sparse = File::create(original.join("sparse")).unwrap();
    sparse.write_all_at(b"x", 5 << 20).unwrap();
    sparse.set_len(9 << 20).unwrap();
    sparse.set_modified(SystemTime::UNIX_EPOCH + Duration::new(1000, 5)).unwrap();
    sparse.set_permissions(Permissions::from_mode(0o640)).unwrap();

    for (name, spool) in [("spooled", Some(work.as_path())), ("direct", None)] {
        let capture =
            Capture { directory: &original, only: &[], work: spool.map(|work| (work, 0)), hold: &no_hold };
        let mut encoder = Encoder(Vec::new());
        capture.run(&mut encoder).unwrap();
        assert!(encoder.0.len() < 300_000, "holes and second names take no room");
        let streamed = temporary.path().join(name).join("streamed");
        let report = unpack(&encoder.0, &work, &streamed).unwrap();
        assert_eq!((report.files, report.special_files, report.is_consistent), (3, 1, true));
        let local = temporary.path().join(name).join("local");
        let mut staging = Staging::create(&work, 0).unwrap();
        capture.run(&mut staging).unwrap();
        staging.commit(&local).unwrap();

        for copy in [streamed, local] {
            assert_eq!(fs::read(copy.join("a/large")).unwrap(), large);
            assert_eq!(copy.join("second name").metadata().unwrap().nlink(), 2);
            assert_eq!(fs::read_link(copy.join("link")).unwrap(), Path::new("/etc/passwd"));
            assert!(copy.join("a/empty").is_dir());
            assert!(fs::read(copy.join("sparse")).unwrap() == fs::read(original.join("sparse")).unwrap());
            let sparse = copy.join("sparse").metadata().unwrap();
            assert_eq!((sparse.mode() & 0o777, sparse.mtime(), sparse.mtime_nsec()), (0o640, 1000, 5));
        }
        assert!(!has_entries(&work).unwrap());
    }
}

#[test]
fn a_copy_shows_the_moment_of_the_hold_although_files_were_sent_before() {
    struct OnRelease(std::path::PathBuf);
    impl Drop for OnRelease {
        fn drop(&mut self) {
            fs::write(&self.0, "later").unwrap();
        }
    }
    let temporary = tempfile::tempdir().unwrap();
    let [original, work, copy] = ["original", "work", "copy"].map(|name| temporary.path().join(name));
    fs::create_dir_all(original.join("old")).unwrap();
    for name in ["changed", "removed", "old/moved"] {
        fs::write(original.join(name), "before").unwrap();
    }
    // Only files at rest are sent before the hold.
    std::thread::sleep(Duration::from_millis(4100));
    let hold = || {
        fs::write(original.join("changed"), "moment")?;
        fs::remove_file(original.join("removed"))?;
        fs::rename(original.join("old"), original.join("new"))?;
        Ok(Box::new(OnRelease(original.join("changed"))) as Hold)
    };
    let mut encoder = Encoder(Vec::new());
    Capture { directory: &original, only: &[], work: Some((&work, 0)), hold: &hold }
        .run(&mut encoder)
        .unwrap();
    assert_eq!(encoder.0.windows(6).filter(|bytes| bytes == b"before").count(), 3);
    assert!(unpack(&encoder.0, &work, &copy).unwrap().is_consistent);
    assert_eq!(fs::read(copy.join("changed")).unwrap(), b"moment");
    assert_eq!(fs::read(copy.join("new/moved")).unwrap(), b"before");
    assert_eq!(fs::read_dir(&copy).unwrap().count(), 2);
}

#[test]
fn a_writer_that_is_not_held_is_noticed() {
    struct Meddler<'a>(&'a Path);
    impl Sink for Meddler<'_> {
        fn accept(&mut self, record: &Record<'_>) -> std::io::Result<()> {
            if matches!(record, Record::Length(_)) { fs::write(self.0, "longer than before") } else { Ok(()) }
        }
    }
    let temporary = tempfile::tempdir().unwrap();
    let file = temporary.path().join("file");
    fs::write(&file, "short").unwrap();
    let capture = Capture { directory: temporary.path(), only: &[], work: None, hold: &no_hold };
    assert!(!capture.run(&mut Meddler(&file)).unwrap().is_consistent);
}

#[test]
fn no_stream_writes_outside_its_directory_and_a_refused_one_leaves_nothing() {
    let temporary = tempfile::tempdir().unwrap();
    let [outside, work, copy] = ["outside", "work", "copy"].map(|name| temporary.path().join(name));
    fs::create_dir(&outside).unwrap();
    let mode = outside.metadata().unwrap().mode();
    let id = ContentId([1; 16]);
    let entry = |depth, name: &str, kind| {
        Record::Entry(Entry {
            depth,
            name: name.into(),
            kind,
            mode: 0o777,
            user: 0,
            group: 0,
            modified: (0, 0),
        })
    };
    let link = entry(1, "link", Kind::Link(outside.to_str().unwrap().into()));
    let end = Record::End(Report::default());
    for records in [
        vec![entry(1, "../../../outside/file", Kind::File(id)), end.clone()],
        vec![entry(1, "..", Kind::Directory), end.clone()],
        vec![link.clone(), entry(2, "file", Kind::File(id)), end.clone()],
        vec![link.clone(), entry(1, "link/file", Kind::File(id)), end.clone()],
        vec![link.clone(), entry(1, "link", Kind::Directory), end.clone()],
        vec![link.clone(), entry(1, "link", Kind::File(id)), end.clone()],
        vec![entry(1, "file", Kind::File(ContentId([2; 16]))), end.clone()],
        vec![entry(0, ".", Kind::Directory), end.clone()],
        vec![Record::Failure("the disk has failed".to_owned())],
        vec![end.clone(), link.clone()],
        vec![link.clone()],
    ] {
        let mut encoder = Encoder(Vec::new());
        let beginning = [Record::Content(id), Record::Length(0), entry(0, ".", Kind::Directory)];
        for record in beginning.iter().chain(&records) {
            encoder.accept(record).unwrap();
        }
        assert!(unpack(&encoder.0, &work, &copy).is_err(), "{records:?}");
        assert!(!copy.exists() && !has_entries(&work).unwrap() && !has_entries(&outside).unwrap());
        assert_eq!(outside.metadata().unwrap().mode(), mode);
    }
}

#[test]
fn too_deep_a_directory_and_too_small_a_disk_are_refused() {
    let temporary = tempfile::tempdir().unwrap();
    fs::create_dir_all(temporary.path().join("d/".repeat(walk::MAX_DEPTH + 1))).unwrap();
    let capture = Capture { directory: temporary.path(), only: &[], work: None, hold: &no_hold };
    let error = capture.run(&mut Encoder(Vec::new())).unwrap_err();
    assert_eq!(error.to_string(), "it has more than 128 levels of directories");
    let error =
        check_room(&temporary.path().join("new"), Size { entries: 1, bytes: 1 << 60 }, 0).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
}

/// A stream in which `change` comes between two states of the file `db`, and the directory in which that is.
fn stream_with_change(change: impl Fn(&Path)) -> (Vec<u8>, tempfile::TempDir) {
    let temporary = tempfile::tempdir().unwrap();
    let original = temporary.path().join("original");
    fs::create_dir(&original).unwrap();
    let bytes: Vec<u8> = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
    fs::write(original.join("db"), bytes).unwrap();
    let mut encoder = Encoder(Vec::new());
    let mut sink = Revisions::new(&mut encoder);
    walk::walk(&original, &[], &mut |found| match found.open()? {
        Some(file) => sink.accept_file(found.id(), &file),
        None => Ok(()),
    })
    .unwrap();
    // A file system may have coarse times.
    std::thread::sleep(Duration::from_millis(20));
    change(&original.join("db"));
    Capture { directory: &original, only: &[], work: None, hold: &no_hold }.run(&mut sink).unwrap();
    (encoder.0, temporary)
}

#[test]
fn a_file_that_changes_after_it_was_sent_takes_its_room_once() {
    fn open(path: &Path) -> File {
        File::options().write(true).open(path).unwrap()
    }
    let replace: fn(&Path) = |path| {
        fs::write(path.with_extension("new"), vec![5; 2_000_000]).unwrap();
        fs::rename(path.with_extension("new"), path).unwrap();
    };
    type Change = fn(&Path);
    let cases: [(&str, Change, usize); 5] = [
        ("append", |path| open(path).write_all_at(b"lantern", 3_000_000).unwrap(), 3_100_000),
        ("zeros", |path| open(path).write_all_at(&vec![0; 200_000], 65_536).unwrap(), 3_300_000),
        ("shrink", |path| open(path).set_len(1_500_000).unwrap(), 3_100_000),
        ("hole", |path| open(path).write_all_at(b"x", 9_000_000).unwrap(), 3_200_000),
        ("replace", replace, 5_100_000),
    ];
    for (name, change, most) in cases {
        let (stream, temporary) = stream_with_change(change);
        assert!(stream.len() < most, "{name}: {} bytes", stream.len());
        let expected = fs::read(temporary.path().join("original/db")).unwrap();
        let mut survey = Parser::default();
        survey.push(&stream, None).unwrap();
        let (_, size) = survey.finish().unwrap();
        assert!(size.bytes <= expected.len().min(3_200_000) as u64, "{name}: {size:?}");

        let work = temporary.path().join("work");
        let mut pruned = Pruned::new(Staging::create(&work, 0).unwrap(), survey.unused());
        let mut parser = Parser::default();
        for piece in stream.chunks(200_000) {
            parser.push(piece, Some(&mut pruned)).unwrap();
            assert!(measure(&work).bytes < 3_300_000, "{name}");
        }
        pruned.sink.commit(&temporary.path().join("copy")).unwrap();
        assert!(fs::read(temporary.path().join("copy/db")).unwrap() == expected, "{name}");
    }
}
