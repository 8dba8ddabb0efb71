//! The outbox on a volume that fills up and fails.

use std::cell::Cell;
use std::rc::Rc;

use super::head::HEAD_BYTES;
use super::*;

/// A volume of a number of bytes, whose calls can be made to fail.
#[derive(Clone)]
struct Small {
    folder: Rc<tempfile::TempDir>,
    bytes: Rc<Cell<u64>>,
    fails_to_sync: Rc<Cell<bool>>,
    fails_to_truncate: Rc<Cell<bool>>,
    syncs: Rc<Cell<u32>>,
}

impl Small {
    fn new(bytes: u64) -> Self {
        Self {
            folder: Rc::new(tempfile::tempdir().unwrap()),
            bytes: Rc::new(bytes.into()),
            fails_to_sync: Rc::default(),
            fails_to_truncate: Rc::default(),
            syncs: Rc::default(),
        }
    }

    fn used(&self) -> u64 {
        fs::read_dir(self.folder.path()).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len()).sum()
    }

    fn outbox(&self, capacity: u64) -> Outbox {
        Outbox::open_on(Box::new(self.clone()), self.folder.path(), capacity).unwrap()
    }
}

impl Disk for Small {
    fn open(&self, path: &Path) -> io::Result<File> {
        if !path.exists() && self.used() >= self.bytes.get() {
            return Err(ErrorKind::StorageFull.into());
        }
        Volume.open(path)
    }

    fn write(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let room = self.bytes.get().saturating_sub(self.used()) + file.metadata()?.len() - offset;
        Volume.write(file, offset, &bytes[..bytes.len().min(room as usize)])?;
        if room < bytes.len() as u64 { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync(&self, _: &File) -> io::Result<()> {
        self.syncs.set(self.syncs.get() + 1);
        if self.fails_to_sync.get() { Err(ErrorKind::Other.into()) } else { Ok(()) }
    }

    fn truncate(&self, file: &File, length: u64) -> io::Result<()> {
        if self.fails_to_truncate.get() { Err(ErrorKind::Other.into()) } else { file.set_len(length) }
    }
}

/// Adds a record that takes ten bytes.
fn add(outbox: &mut Outbox, number: u8, when_full: WhenFull) -> io::Result<()> {
    outbox.push(&[vec![number; 2]], when_full)
}

/// The first bytes of the waiting records; `None` for damage.
fn waiting(outbox: &Outbox) -> Vec<Option<u8>> {
    let (mut all, mut position) = (Vec::new(), outbox.head());
    while position < outbox.end() {
        let (record, next) = outbox.read(position).unwrap();
        all.push(record.map(|record| record[0]));
        position = next;
    }
    all
}

#[test]
fn a_write_that_is_cut_anywhere_loses_only_its_own_record() {
    for cut in 21..30 {
        let volume = Small::new(1000);
        let mut outbox = volume.outbox(1000);
        (1..=3).for_each(|number| add(&mut outbox, number, WhenFull::Refuse).unwrap());
        outbox.remove_before(10);
        Volume.open(&outbox.path(0)).unwrap().set_len(cut).unwrap();
        let mut outbox = volume.outbox(1000);
        add(&mut outbox, 4, WhenFull::Refuse).unwrap();
        assert_eq!(waiting(&outbox), [Some(2), None, Some(4)]);
        fs::write(volume.folder.path().join("head"), [0; 17]).unwrap();
        assert_eq!(waiting(&volume.outbox(1000)), [Some(1), Some(2), None, Some(4)]);
    }
}

#[test]
fn a_damaged_record_hides_no_other() {
    let volume = Small::new(1000);
    let mut outbox = volume.outbox(1000);
    (1..=3).for_each(|number| add(&mut outbox, number, WhenFull::Refuse).unwrap());
    Volume.write(&Volume.open(&outbox.path(0)).unwrap(), 19, &[9]).unwrap();
    assert_eq!(waiting(&volume.outbox(1000)), [Some(1), None, Some(3)]);
}

#[test]
fn a_full_outbox_refuses_or_drops_the_oldest_and_frees_its_files() {
    let volume = Small::new(1000);
    let mut outbox = volume.outbox(160);
    (0..16).for_each(|number| add(&mut outbox, number, WhenFull::Refuse).unwrap());
    assert_eq!(add(&mut outbox, 16, WhenFull::Refuse).unwrap_err().kind(), ErrorKind::StorageFull);
    assert!(outbox.push(&[vec![0; 160]], WhenFull::DropOldest).is_err());
    add(&mut outbox, 16, WhenFull::DropOldest).unwrap();
    assert_eq!(waiting(&outbox), (2..=16).map(Some).collect::<Vec<_>>());
    outbox.remove_before(outbox.end());
    assert_eq!(fs::read_dir(volume.folder.path()).unwrap().count(), 2);
    assert_eq!(waiting(&volume.outbox(160)), []);
}

#[test]
fn a_group_takes_one_sync_and_is_stored_whole_or_not_at_all() {
    let volume = Small::new(HEAD_BYTES + 555);
    let (mut outbox, group) = (volume.outbox(1 << 20), vec![vec![7; 2]; 50]);
    volume.syncs.set(0);
    outbox.push(&group, WhenFull::Refuse).unwrap();
    assert_eq!(volume.syncs.get(), 1);
    assert_eq!(outbox.push(&group, WhenFull::Refuse).unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(waiting(&volume.outbox(1 << 20)), [Some(7); 50]);
}

#[test]
fn a_failed_sync_leaves_nothing_that_hides_later_records() {
    for (fails_to_truncate, before) in [(false, 0), (false, 1), (true, 1)] {
        let volume = Small::new(1000);
        let mut outbox = volume.outbox(1000);
        (0..before).for_each(|_| add(&mut outbox, 1, WhenFull::Refuse).unwrap());
        volume.fails_to_sync.set(true);
        volume.fails_to_truncate.set(fails_to_truncate);
        assert!(outbox.push(&[vec![2; 50]], WhenFull::DropOldest).is_err());
        volume.fails_to_sync.set(false);
        volume.fails_to_truncate.set(false);
        add(&mut outbox, 3, WhenFull::Refuse).unwrap();
        let expected = &[Some(1), Some(3)][1 - before..];
        assert_eq!(waiting(&outbox), expected);
        assert_eq!(waiting(&volume.outbox(1000)), expected);
    }
}

#[test]
fn an_outbox_on_a_full_volume_drains_and_accepts_again() {
    // Earlier versions left `head` empty until the first record was done.
    for (head_bytes, capacity) in [(HEAD_BYTES, 400), (0, 400), (HEAD_BYTES, 1 << 20), (0, 1 << 20)] {
        let volume = Small::new(1000);
        let mut outbox = volume.outbox(capacity);
        (0..20).for_each(|number| add(&mut outbox, number, WhenFull::Refuse).unwrap());
        outbox.head_file.unwrap().set_len(head_bytes).unwrap();
        volume.bytes.set(volume.used());
        let mut outbox = volume.outbox(capacity);
        assert_eq!(add(&mut outbox, 20, WhenFull::Refuse).unwrap_err().kind(), ErrorKind::StorageFull);
        for number in 0..20 {
            assert_eq!(waiting(&outbox), (number..20).map(Some).collect::<Vec<_>>());
            outbox.remove_before(outbox.head() + 10);
            assert!(head_bytes == 0 || volume.outbox(capacity).head() == outbox.head());
        }
        assert_eq!(waiting(&volume.outbox(capacity)), []);
        add(&mut outbox, 21, WhenFull::Refuse).unwrap();
        assert_eq!(waiting(&volume.outbox(capacity)), [Some(21)]);
    }
}

#[test]
fn dropping_the_oldest_makes_room_on_a_full_volume() {
    for capacity in [400, 1 << 20] {
        let volume = Small::new(HEAD_BYTES + 205);
        let mut outbox = volume.outbox(capacity);
        (0..=250).for_each(|number| add(&mut outbox, number, WhenFull::DropOldest).unwrap());
        let kept = waiting(&volume.outbox(capacity));
        assert_eq!(kept, (251 - kept.len() as u8..=250).map(Some).collect::<Vec<_>>());
        assert!(kept.len() > 10);
        // Nothing is dropped for a record that would not fit anyway.
        assert!(outbox.push(&[vec![0; 195]], WhenFull::Refuse).is_err());
        assert!(outbox.push(&[vec![0; 198]], WhenFull::DropOldest).is_err());
        assert_eq!(waiting(&outbox), kept);
    }
}

#[test]
fn deferred_records_that_are_done_in_time_leave_no_trace() {
    let volume = Small::new(1000);
    let mut outbox = volume.outbox(1000);
    add(&mut outbox, 1, WhenFull::Refuse).unwrap();
    assert!(!outbox.defer(&[vec![2; 2]]), "there is a backlog");
    outbox.remove_before(10);
    let state = || (volume.used(), volume.syncs.get(), fs::read(volume.folder.path().join("head")).unwrap());
    let before = state();
    assert!(outbox.defer(&[vec![2; 2], vec![3; 2]]) && !outbox.defer(&[vec![0; 980]]));
    outbox.remove_before(20);
    assert_eq!((waiting(&outbox), state()), (vec![Some(3)], before));
    assert_eq!(waiting(&volume.outbox(1000)), []);
    add(&mut outbox, 4, WhenFull::Refuse).unwrap();
    assert_eq!(waiting(&outbox), [Some(3), Some(4)]);
    assert_eq!(waiting(&volume.outbox(1000)), [Some(3), Some(4)]);
}

#[test]
fn deferred_records_keep_their_place_while_the_volume_fails() {
    let volume = Small::new(1000);
    let mut outbox = volume.outbox(1000);
    assert!(outbox.defer(&[vec![1; 2], vec![2; 2]]));
    volume.fails_to_sync.set(true);
    assert!(add(&mut outbox, 3, WhenFull::Refuse).is_err());
    assert_eq!(waiting(&outbox), [Some(1), Some(2)]);
    outbox.remove_before(10);
    volume.fails_to_sync.set(false);
    outbox.write_deferred().unwrap();
    assert_eq!(waiting(&volume.outbox(1000)), [Some(2)]);
}
