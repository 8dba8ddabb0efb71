//! Reads the log back: [`scan`] finds the records of each segment, and [`Replay`] decides which of them stand.
//!
//! Damaged segments are never changed. The log goes on in a new one, whose head says where it ended, and they are deleted
//! once the tables hold their entries.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use super::end::{EndFile, Recorded};
use super::record::{Chain, FORMAT, LogId, Record};
use super::replay::{Replay, Replayed};
use super::scan::{Evidence, Item, Scan, scan};
use super::segment::Segments;
use super::{Damage, Full, Recovered, Wal, WalError};

/// Without tables there is no `applied`, and the last purged entry takes its place.
pub(super) fn recover(
    segments: Segments,
    applied: Option<LogId>,
    installed: LogId,
) -> Result<(Wal, Recovered), WalError> {
    let dir = segments.dir().to_owned();
    let numbers = segments.numbers().map_err(|source| WalError::Io { path: dir.clone(), source })?;
    let recorded = Recorded::read(&dir);
    let end = recorded.end();
    let scans = scan_all(&segments, &numbers, recorded)?;
    let applied = applied.unwrap_or_else(|| last_purged(&scans));
    let mut replay = Replay::new(applied);
    let mut full = VecDeque::new();
    // The last segment, if it has a head: its number, its length in use, and its chain.
    let mut last_used = None;
    let mut last_gap = None;
    let mut place: Option<(PathBuf, String)> = None;
    for (number, scan) in scans {
        let path = segments.path(number);
        if let Some(offset) = scan.corrected {
            place.get_or_insert((path.clone(), format!("a bit is wrong in the record at byte {offset}")));
        }
        for item in &scan.items {
            match item {
                Item::Record(record) => {
                    replay.record(record).map_err(|disorder| corrupt(&path, &disorder.to_string()))?;
                }
                Item::Gap(offset) => {
                    replay.gap();
                    last_gap = Some((number, *offset as u64));
                    place = Some((path.clone(), format!("records from byte {offset} on are broken")));
                }
            }
        }
        if replay.had_gap && place.is_none() {
            let before =
                segments.path(full.back().map_or(number.saturating_sub(1), |full: &Full| full.number));
            place = Some((before, "its last records, or a segment after it, are missing".to_owned()));
        }
        last_used = (!scan.items.is_empty()).then_some((number, scan.used, scan.chain));
        full.push_back(Full { number, last: replay.state.last, is_damaged: false });
    }
    let mut last_number = numbers.last().copied().unwrap_or(0);
    if let Some(end) = end.filter(|end| end.segment > last_number) {
        replay.gap();
        place = Some((segments.path(end.segment), "it is missing".to_owned()));
        last_number = end.segment;
    }

    // After a power cut the recorded end may lag, and then says nothing of what the gap held.
    let end_state = end.filter(|end| Some((end.segment, end.offset)) > last_gap).map(|end| end.state);
    let Replayed { state, entries, jump, had_gap, lost } = replay.finish(end_state, installed);
    if had_gap {
        place.get_or_insert((dir, format!("it ends before entry {applied}, which the tables hold")));
    }
    let damage = place.map(|(path, why)| {
        let segments = numbers.iter().map(|number| segments.path(*number)).collect();
        Damage { path, why, lost, segments }
    });
    let mut current = None;
    let mut chain = Chain::of_segment(0);
    if damage.is_some() {
        full.iter_mut().for_each(|full| full.is_damaged = true);
    } else if let Some((number, used, last_chain)) = last_used {
        let resumed = segments.resume(number, used);
        current = Some(resumed.map_err(|source| WalError::Io { path: segments.path(number), source })?);
        chain = last_chain;
        full.pop_back();
    }
    let next_number = last_number + 1;
    let end_file = EndFile::default();
    let wal = Wal { segments, current, full, next_number, chain, state, unsure: true, jump, end_file };
    Ok((wal, Recovered { entries, damage }))
}

fn last_purged(scans: &[(u64, Scan)]) -> LogId {
    let items = scans.iter().flat_map(|(_, scan)| &scan.items);
    let purged = items.filter_map(|item| match item {
        Item::Record(Record::Head { state, .. }) => Some(state.purged),
        Item::Record(Record::Purge(id)) => Some(*id),
        Item::Record(_) | Item::Gap(_) => None,
    });
    purged.max().unwrap_or_default()
}

/// Scans the segments from the last to the first, and returns them in their order.
fn scan_all(segments: &Segments, numbers: &[u64], recorded: Recorded) -> Result<Vec<(u64, Scan)>, WalError> {
    let mut scans = Vec::new();
    let mut is_closed = false;
    for number in numbers.iter().rev().copied() {
        let path = segments.path(number);
        let bytes = segments.read(number).map_err(|source| WalError::Io { path: path.clone(), source })?;
        let is_end_lost = recorded == Recorded::Damaged && scans.is_empty();
        let durable = recorded.end().filter(|end| end.segment == number).map_or(0, |end| end.offset);
        let scanned = scan(&bytes, number, Evidence { durable, is_closed, is_end_lost })
            .map_err(|error| corrupt(&path, &format!("has a record that cannot be decoded: {error}")))?;
        check_head(&scanned, number, &path)?;
        is_closed |= matches!(scanned.items.first(), Some(Item::Record(_)));
        scans.push((number, scanned));
    }
    scans.reverse();
    Ok(scans)
}

/// Checks that the first record, and no other, is the head of this segment.
fn check_head(scan: &Scan, number: u64, path: &Path) -> Result<(), WalError> {
    for (position, item) in scan.items.iter().enumerate() {
        match (item, position) {
            (Item::Record(Record::Head { format, .. }), _) if *format > FORMAT => {
                return Err(WalError::NewerFormat { path: path.to_owned(), found: *format });
            }
            (Item::Record(Record::Head { segment, .. }), 0) if *segment == number => {}
            (Item::Record(Record::Head { .. }), _) | (Item::Record(_), 0) => {
                return Err(corrupt(path, "has no header that matches its file name"));
            }
            _ => {}
        }
    }
    Ok(())
}

fn corrupt(path: &Path, why: &str) -> WalError {
    WalError::Corrupt { path: path.to_owned(), why: why.to_owned() }
}
