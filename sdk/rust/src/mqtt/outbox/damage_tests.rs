//! Each file of an outbox goes through each kind of damage: what is good is kept, and what is lost is reported.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use super::*;

const RECORDS: u8 = 100;
const FRAME_BYTES: u64 = 300;
/// A segment then holds 40 records, in three pages.
const CAPACITY: u64 = 8 * 40 * FRAME_BYTES;

#[derive(Default)]
struct Faults {
    unreadable: Option<(PathBuf, Range<u64>)>,
    /// So many of the next reads of those bytes fail.
    read_errors: u32,
    /// So many of the next writes and syncs succeed, and then one fails.
    fails_after: Option<u32>,
    /// What a power cut leaves of `head`.
    synced_head: Vec<u8>,
}

#[derive(Clone)]
struct Card {
    directory: Rc<tempfile::TempDir>,
    faults: Rc<RefCell<Faults>>,
}

impl Disk for Card {
    fn read(&self, path: &Path, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let faults = &mut *self.faults.borrow_mut();
        if let Some((file, range)) = &faults.unreadable
            && file == path
            && offset < range.end
            && range.start < offset + length
            && faults.read_errors > 0
        {
            faults.read_errors -= 1;
            return Err(io::Error::from_raw_os_error(5));
        }
        Volume.read(path, offset, length)
    }

    fn write(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.count_call()?;
        Volume.write(file, offset, bytes)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        self.count_call()?;
        // No segment is so short.
        if file.metadata()?.len() <= head::HEAD_BYTES {
            self.faults.borrow_mut().synced_head = fs::read(self.path("head"))?;
        }
        Ok(())
    }
}

impl Card {
    fn new() -> Self {
        Self { directory: Rc::new(tempfile::tempdir().unwrap()), faults: Rc::default() }
    }

    /// Its first two records are done.
    fn filled() -> Self {
        let card = Self::new();
        let mut outbox = card.outbox();
        (0..RECORDS).for_each(|number| add(&mut outbox, number).unwrap());
        outbox.remove_before(2 * FRAME_BYTES);
        card
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn outbox(&self) -> Outbox {
        let outbox = Outbox::open_on(Box::new(self.clone()), self.directory.path(), CAPACITY).unwrap();
        Outbox { patience: Duration::ZERO, ..outbox }
    }

    fn count_call(&self) -> io::Result<()> {
        let mut faults = self.faults.borrow_mut();
        let is_due = faults.fails_after == Some(0);
        faults.fails_after = faults.fails_after.and_then(|calls| calls.checked_sub(1));
        if is_due { Err(io::Error::from_raw_os_error(5)) } else { Ok(()) }
    }

    fn cut_power(&self) {
        fs::write(self.path("head"), &self.faults.borrow().synced_head).unwrap();
    }
}

fn record(number: u8) -> Vec<u8> {
    vec![number + 1; (FRAME_BYTES - HEADER_BYTES) as usize]
}

fn add(outbox: &mut Outbox, number: u8) -> io::Result<()> {
    outbox.push(&[record(number)], WhenFull::Refuse)
}

/// Takes all records out as a sender does, and returns their numbers and the reports.
fn drain(outbox: &mut Outbox) -> (Vec<u8>, String) {
    let mut numbers = Vec::new();
    let mut reports = String::new();
    while outbox.head() < outbox.end() {
        let (found, next) = disk::retry(|| outbox.read(outbox.head())).unwrap();
        match found {
            Some(found) => {
                assert_eq!(found, record(found[0] - 1));
                numbers.push(found[0] - 1);
            }
            None => reports += &outbox.describe_damage(outbox.head(), next),
        }
        outbox.remove_before(next);
    }
    (numbers, reports)
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    FlippedBit,
    FlippedLength,
    AllZeros,
    ZerosInTheMiddle,
    ZerosAtTheEnd,
    Truncation,
    Removal,
    PassingReadError,
    LastingReadError,
}

const DAMAGES: [Damage; 9] = [
    Damage::FlippedBit,
    Damage::FlippedLength,
    Damage::AllZeros,
    Damage::ZerosInTheMiddle,
    Damage::ZerosAtTheEnd,
    Damage::Truncation,
    Damage::Removal,
    Damage::PassingReadError,
    Damage::LastingReadError,
];

/// Returns the bytes whose records cannot be saved.
fn inflict(card: &Card, path: &Path, damage: Damage) -> Range<usize> {
    let mut bytes = fs::read(path).unwrap();
    let length = bytes.len();
    let hit = match damage {
        Damage::FlippedBit => length / 8 + 20..length / 8 + 21,
        Damage::FlippedLength | Damage::PassingReadError => 0..0,
        Damage::AllZeros | Damage::Removal => 0..length,
        Damage::ZerosInTheMiddle => length / 7..length / 3,
        Damage::ZerosAtTheEnd | Damage::Truncation => length / 2..length,
        Damage::LastingReadError => 0..length.min(4096),
    };
    match damage {
        Damage::FlippedBit => bytes[hit.start] ^= 4,
        Damage::FlippedLength => bytes[length / 2 / FRAME_BYTES as usize * FRAME_BYTES as usize] ^= 16,
        Damage::AllZeros | Damage::ZerosInTheMiddle | Damage::ZerosAtTheEnd => bytes[hit.clone()].fill(0),
        Damage::Truncation => bytes.truncate(hit.start),
        Damage::Removal => {
            fs::remove_file(path).unwrap();
            return hit;
        }
        Damage::PassingReadError | Damage::LastingReadError => {
            let mut faults = card.faults.borrow_mut();
            faults.unreadable = Some((path.to_owned(), 0..4096));
            faults.read_errors = if damage == Damage::PassingReadError { 2 } else { u32::MAX };
        }
    }
    fs::write(path, bytes).unwrap();
    hit
}

#[test]
fn damage_of_any_segment_costs_only_the_records_that_it_hits_and_is_reported() {
    let segments = Card::filled().outbox().segments;
    assert_eq!(segments.len(), 3);
    for &segment in &segments {
        for damage in DAMAGES {
            let card = Card::filled();
            let path = card.outbox().path(segment);
            let hit = inflict(&card, &path, damage);
            let mut outbox = card.outbox();
            add(&mut outbox, RECORDS).unwrap();
            let (numbers, reports) = drain(&mut outbox);

            let case = format!("{segment} {damage:?}: {reports}");
            let is_spared = |number: &u8| {
                let start = u64::from(*number) * FRAME_BYTES;
                hit.is_empty()
                    || start + FRAME_BYTES <= segment + hit.start as u64
                    || start >= segment + hit.end as u64
            };
            assert_eq!(numbers, (2..=RECORDS).filter(is_spared).collect::<Vec<_>>(), "{case}");
            assert_eq!(reports.is_empty(), hit.is_empty(), "{case}");
            let is_named = reports.contains(path.to_str().unwrap()) || reports.contains("the next file");
            assert_eq!(is_named, !hit.is_empty(), "{case}");
            assert_eq!(drain(&mut card.outbox()), (Vec::new(), String::new()), "{case}");
        }
    }
}

#[test]
fn damage_of_the_head_at_most_repeats_records() {
    for damage in DAMAGES {
        let card = Card::filled();
        inflict(&card, &card.path("head"), damage);
        let (numbers, reports) = drain(&mut card.outbox());
        assert!(numbers.ends_with(&(2..RECORDS).collect::<Vec<_>>()), "{damage:?}");
        assert_eq!(reports, "", "{damage:?}");
    }
}

#[test]
fn a_read_error_is_waited_out_for_a_time() {
    let card = Card::filled();
    let mut outbox = Outbox { patience: PATIENCE, ..card.outbox() };
    inflict(&card, &outbox.path(0), Damage::LastingReadError);
    for _ in 0..20 {
        assert!(outbox.read(outbox.head()).unwrap_err().to_string().contains("00.log"));
    }
    card.faults.borrow_mut().read_errors = 0;
    assert_eq!(drain(&mut outbox), ((2..RECORDS).collect(), String::new()));
}

#[test]
fn one_failed_write_or_sync_and_a_power_cut_lose_nothing_and_report_no_loss() {
    for calls in 0.. {
        let card = Card::new();
        card.faults.borrow_mut().fails_after = Some(calls);
        let mut outbox = card.outbox();
        let mut accepted = Vec::new();
        for number in 0..50 {
            if add(&mut outbox, number).is_ok() {
                accepted.push(number);
            }
        }
        outbox.remove_before(45 * FRAME_BYTES);
        if card.faults.borrow().fails_after.is_some() {
            assert!(calls > 150);
            break;
        }
        card.cut_power();
        let (numbers, reports) = drain(&mut card.outbox());
        assert!(accepted.len() >= 49 && numbers.ends_with(&accepted[45..]), "{calls}");
        assert_eq!(reports, "", "{calls}");
    }
}

#[test]
fn an_interrupted_write_is_no_loss_and_its_payload_is_no_record() {
    let mut payload = Vec::new();
    frame(&record(200), &mut payload);
    payload.extend([7; 20]);
    let mut interrupted = Vec::new();
    frame(&payload, &mut interrupted);
    for kept in 1..interrupted.len() {
        let card = Card::new();
        let mut outbox = card.outbox();
        add(&mut outbox, 0).unwrap();
        Volume.write(&Volume.open(&outbox.path(0)).unwrap(), FRAME_BYTES, &interrupted[..kept]).unwrap();
        card.cut_power();
        add(&mut card.outbox(), 1).unwrap();
        assert_eq!(drain(&mut card.outbox()), (vec![0, 1], String::new()), "{kept}");
    }
}

#[test]
fn a_run_of_a_version_without_a_witness_causes_no_report() {
    let card = Card::filled();
    let mut progress = Vec::new();
    frame(&[&(45 * FRAME_BYTES).to_le_bytes()[..], &[0]].concat(), &mut progress);
    fs::remove_file(card.outbox().path(0)).unwrap();
    Volume.write(&Volume.open(&card.path("head")).unwrap(), 0, &progress).unwrap();
    assert_eq!(drain(&mut card.outbox()), ((45..RECORDS).collect(), String::new()));
}
