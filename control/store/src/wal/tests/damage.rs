//! Records that were durable are damaged: what the log keeps, and what it reports as lost.

use std::ops::Range;

use tempfile::TempDir;

use super::*;

/// A log with so many entries of 700 bytes, five in a segment.
fn filled(entries: u64) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(dir.path());
    for index in 1..=entries {
        wal.append(&[entry(index, 700)]).unwrap();
    }
    dir
}

fn zero(path: &Path, range: Range<usize>) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[range].fill(0);
    std::fs::write(path, bytes).unwrap();
}

fn open_damaged(dir: &Path, applied: u64) -> (Wal, Vec<u64>, Damage) {
    let (wal, recovered) = Wal::open(dir, SEGMENT, &Disk::default(), id(applied), id(0)).unwrap();
    for (id, payload) in &recovered.entries {
        assert!(payload.iter().all(|byte| u64::from(*byte) == id.index), "entry {id} has wrong bytes");
    }
    let indices = recovered.entries.iter().map(|(id, _)| id.index).collect();
    (wal, indices, recovered.damage.expect("the damage is reported"))
}

#[test]
fn one_wrong_bit_costs_nothing_wherever_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let (mut wal, _) = open(dir.path());
    for index in 1..=3 {
        wal.append(&[entry(index, 20)]).unwrap();
    }
    let used = wal.bytes_in_use() as usize;
    drop(wal);
    let path = segments(dir.path(), "wal").remove(0);
    let whole = std::fs::read(&path).unwrap();
    for bit in 0..used * 8 {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        std::fs::write(&path, damaged).unwrap();
        let (_, entries, damage) = open_damaged(dir.path(), 0);
        assert_eq!(entries, [1, 2, 3], "bit {bit}");
        assert!(damage.lost.is_none(), "bit {bit}");
        assert_eq!(damage.path, path);
    }
}

#[test]
fn a_gap_costs_nothing_if_the_tables_hold_its_entries() {
    // Entry 17 is in the last segment, and entry 7 in an earlier one.
    for (segment, broken) in [(3, 17), (1, 7)] {
        let dir = filled(20);
        zero(&segments(dir.path(), "wal")[segment], 1_000..1_100);
        let (mut wal, entries, damage) = open_damaged(dir.path(), broken);
        assert_eq!(entries, (broken + 1..=20).collect::<Vec<_>>());
        assert!(damage.lost.is_none(), "{damage:?}");
        wal.append(&[entry(21, 10)]).unwrap();
        wal.recycle(id(20));
        drop(wal);
        assert_eq!(open_from(dir.path(), 20).unwrap().1, [21], "the damaged segments are gone");
    }
}

#[test]
fn the_log_ends_at_any_other_gap_and_tells_what_was_behind_it() {
    for (segment, broken) in [(3, 17), (1, 7)] {
        let dir = filled(20);
        let path = segments(dir.path(), "wal").remove(segment);
        zero(&path, 1_000..1_100);
        let (mut wal, entries, damage) = open_damaged(dir.path(), 0);
        assert_eq!(entries, (1..broken).collect::<Vec<_>>());
        assert_eq!(damage.path, path);
        let lost = damage.lost.unwrap();
        assert_eq!((lost.after, lost.count), (id(broken - 1), Some(21 - broken)));
        assert_eq!(lost.payloads.len() as u64, 20 - broken);

        // The lost entries stay lost when others take their places, and the loss is not reported again.
        wal.append(&[entry(broken, 10)]).unwrap();
        drop(wal);
        let (_, entries, damage) = open_damaged(dir.path(), 0);
        assert_eq!(entries, (1..=broken).collect::<Vec<_>>());
        assert!(damage.lost.is_none(), "{damage:?}");
    }
}

#[test]
fn a_lost_end_is_not_taken_for_a_torn_write() {
    type Harm = fn(&Path);
    let damages: [(Harm, u64); 5] = [
        (|path| zero(path, 1_000..SEGMENT), 16),
        (|path| zero(path, 0..SEGMENT), 15),
        (|path| std::fs::write(path, &std::fs::read(path).unwrap()[..1_000]).unwrap(), 16),
        (|path| std::fs::write(path, "").unwrap(), 15),
        (|path| std::fs::remove_file(path).unwrap(), 15),
    ];
    for (damage, last) in damages {
        let dir = filled(20);
        let path = segments(dir.path(), "wal").remove(3);
        damage(&path);
        let (_, entries, damage) = open_damaged(dir.path(), 0);
        assert_eq!(entries, (1..=last).collect::<Vec<_>>());
        assert_eq!(damage.path, path);
        assert_eq!(damage.lost.unwrap().count, Some(20 - last));
    }
}

#[test]
fn a_missing_segment_is_a_gap() {
    let dir = filled(20);
    std::fs::remove_file(segments(dir.path(), "wal").remove(0)).unwrap();
    let (_, entries, damage) = open_damaged(dir.path(), 0);
    assert!(entries.is_empty());
    assert_eq!(damage.lost.unwrap().count, Some(20));

    std::fs::remove_dir_all(dir.path()).unwrap();
    let (_, _, damage) = open_damaged(dir.path(), 7);
    assert_eq!(damage.lost.unwrap().count, None, "nothing tells where the log ended");
}

#[test]
fn a_vote_behind_a_gap_is_kept() {
    let dir = filled(3);
    let vote = Vote { term: 5, node: 7, committed: true };
    open(dir.path()).0.append(&[Record::Vote(vote)]).unwrap();
    zero(&segments(dir.path(), "wal")[0], 1_000..1_100);
    assert_eq!(open_damaged(dir.path(), 0).0.state().vote, Some(vote));
}

#[test]
fn entries_that_a_later_term_has_replaced_do_not_pass_for_those() {
    let dir = filled(3);
    let (mut wal, _) = open(dir.path());
    let start = wal.bytes_in_use() as usize;
    let replacement = Record::Entry { id: LogId { term: 2, index: 3 }, payload: Bytes::new() };
    wal.append(&[Record::TruncateAfter(id(2)), replacement]).unwrap();
    drop(wal);
    zero(&segments(dir.path(), "wal")[0], start..SEGMENT);
    assert!(open_damaged(dir.path(), 0).2.lost.is_some());
}

#[test]
fn with_a_damaged_record_of_the_end_only_an_untouched_end_is_trusted() {
    for zeroed in [SEGMENT..SEGMENT, 1_000..SEGMENT, 0..SEGMENT] {
        let dir = filled(20);
        zero(&dir.path().join("end"), 0..100);
        zero(&segments(dir.path(), "wal")[3], zeroed.clone());
        if zeroed.is_empty() {
            assert_eq!(open(dir.path()).1.len(), 20);
        } else {
            assert!(open_damaged(dir.path(), 0).2.lost.is_some(), "{zeroed:?}");
        }
    }
}
