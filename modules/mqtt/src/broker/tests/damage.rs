//! Each file of the log goes through each kind of damage: what is good is kept, and what is lost is reported.

use std::cell::RefCell;

use super::*;
use crate::store::Disk as _;

const MESSAGES: usize = 110;
const MESSAGE_BYTES: usize = 500;
const DAMAGED: &str = "log_damaged_records_total";

thread_local! {
    static ERRORS: RefCell<String> = const { RefCell::new(String::new()) };
}

struct ErrorLog;

impl log::Log for ErrorLog {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        ERRORS.with_borrow_mut(|errors| *errors += &format!("{}\n", record.args()));
    }

    fn flush(&self) {}
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    FlippedBit,
    AllZeros,
    ZerosInTheMiddle,
    ZerosAtTheEnd,
    Truncation,
    Emptying,
    Removal,
    PassingReadError,
    LastingReadError,
}

const DAMAGES: [Damage; 9] = [
    Damage::FlippedBit,
    Damage::AllZeros,
    Damage::ZerosInTheMiddle,
    Damage::ZerosAtTheEnd,
    Damage::Truncation,
    Damage::Emptying,
    Damage::Removal,
    Damage::PassingReadError,
    Damage::LastingReadError,
];

/// Returns the most bytes that it has hit.
fn inflict(lab: &Lab, name: &str, damage: Damage) -> usize {
    let files = &mut lab.disk.0.borrow_mut().files;
    let file = files.get_mut(name).unwrap();
    let used = file.bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    match damage {
        Damage::FlippedBit if used > 0 => file.bytes[used / 2] ^= 4,
        Damage::FlippedBit => {}
        Damage::AllZeros => file.bytes.fill(0),
        Damage::ZerosInTheMiddle => file.bytes[used / 4..used / 2].fill(0),
        Damage::ZerosAtTheEnd => file.bytes[used / 2..].fill(0),
        Damage::Truncation => file.bytes.truncate(used / 2),
        Damage::Emptying => file.bytes.clear(),
        Damage::Removal => _ = files.remove(name),
        Damage::PassingReadError => file.read_errors = 2,
        Damage::LastingReadError => file.read_errors = usize::MAX,
    }
    match damage {
        Damage::FlippedBit | Damage::PassingReadError => 0,
        Damage::ZerosInTheMiddle => used / 4,
        Damage::ZerosAtTheEnd | Damage::Truncation => used / 2,
        Damage::LastingReadError => 4096,
        Damage::AllZeros | Damage::Emptying | Damage::Removal => used,
    }
}

/// A log with a snapshot, several segments and a backlog.
fn filled() -> Lab {
    _ = log::set_logger(&ErrorLog);
    log::set_max_level(log::LevelFilter::Error);
    let mut lab = Lab::new("sampan_log_size 256Ki");
    lab.register("reader", "t");
    let mut writer = lab.connect(&clean("writer"));
    for number in 0..MESSAGES {
        assert_eq!(lab.publish(&mut writer, &numbered("t", number, MESSAGE_BYTES)), Some(0));
    }
    ERRORS.take();
    lab
}

fn names(lab: &Lab, ending: &str) -> Vec<String> {
    lab.disk.0.borrow().files.keys().filter(|name| name.ends_with(ending)).cloned().collect()
}

fn assert_works(lab: &mut Lab, case: &str) {
    lab.register("new", "u");
    let mut writer = lab.connect(&clean("writer"));
    assert_eq!(lab.publish(&mut writer, &numbered("u", 7, 1)), Some(0), "{case}");
    lab.restart();
    assert_eq!(lab.numbers_of("new"), [7], "{case}");
}

#[test]
fn damage_of_any_file_costs_only_what_it_hits_and_is_reported_at_the_start() {
    let all = names(&filled(), "");
    assert!(all.len() >= 9, "{all:?}");
    for name in &all {
        for damage in DAMAGES {
            let case = format!("{name} {damage:?}");
            let mut lab = filled();
            let hit = inflict(&lab, name, damage);
            lab.restart();
            let errors = ERRORS.take();
            let has_records = name.ends_with(".log") || name.ends_with(".state");
            let is_loss = has_records && damage != Damage::PassingReadError;
            assert_eq!(errors.contains(name), is_loss, "{case}: {errors}");
            assert_eq!(lab.metric(DAMAGED) > 0, is_loss, "{case}");

            let numbers = lab.numbers_of("reader");
            assert!(numbers.is_sorted_by(|one, next| one < next), "{case}");
            let lost = MESSAGES - numbers.len();
            if !is_loss || name.ends_with(".state") {
                assert_eq!(lost, 0, "{case}");
            } else {
                assert!(lost <= hit / MESSAGE_BYTES + 2, "{case}: {lost}");
                assert!(errors.contains(&format!("Lost are {lost} messages")), "{case}: {errors}");
            }
            assert_works(&mut lab, &case);
        }
    }
}

#[test]
fn damage_while_the_broker_runs_is_reported_when_the_messages_are_read() {
    for damage in DAMAGES {
        let mut lab = filled();
        // This empties the cache.
        lab.restart();
        let name = names(&lab, ".log").remove(1);
        inflict(&lab, &name, damage);
        let lost = MESSAGES - lab.numbers_of("reader").len();
        assert_eq!(lost > 0, damage != Damage::PassingReadError, "{damage:?}");
        assert_eq!(lab.metric(DAMAGED), lost as u64, "{damage:?}");
        assert_eq!(ERRORS.take().contains(&name), lost > 0, "{damage:?}");
    }
}

#[test]
fn a_log_that_is_zeroed_with_its_witness_is_reported() {
    let mut lab = filled();
    for name in names(&lab, "") {
        inflict(&lab, &name, Damage::AllZeros);
    }
    let segments = names(&lab, ".log");
    lab.restart();
    let errors = ERRORS.take();
    assert!(segments.iter().all(|name| errors.contains(name)), "{errors}");
}

/// Publishes and receives, so that segments are sealed, compacted and removed. Returns how many messages wait.
fn churn(lab: &mut Lab) -> usize {
    let mut writer = lab.connect(&clean("writer"));
    let mut reader = lab.connect(&login("reader"));
    let mut acknowledged = 0;
    for number in 0..60 {
        let is_rare = number % 3 == 0;
        let message = if is_rare { numbered("rare", acknowledged, 1000) } else { numbered("t", 0, 5000) };
        if lab.publish(&mut writer, &message).is_none() {
            lab.wait(Duration::from_secs(20));
            assert_eq!(lab.next(&mut writer).unwrap().kind, kind::PUBACK);
        }
        acknowledged += usize::from(is_rare);
        lab.drain(&mut reader);
    }
    acknowledged
}

#[test]
fn one_failed_write_or_sync_and_a_power_cut_lose_nothing_and_report_no_loss() {
    for calls in 0.. {
        let mut lab = Lab::new("sampan_log_size 256Ki");
        lab.register("reader", "t");
        lab.register("away", "rare");
        lab.disk.0.borrow_mut().fails_after = Some(calls);
        let waiting = churn(&mut lab);
        if lab.disk.0.borrow().fails_after.is_some() {
            assert!(calls > 200, "{calls}");
            assert!(lab.metric("log_bytes") < 160 << 10, "the log was not compacted");
            break;
        }
        assert!(lab.metric("log_write_errors_total") > 0, "{calls}");
        assert_eq!(lab.metric(DAMAGED), 0, "{calls}");
        lab.crash();
        assert_eq!(lab.numbers_of("away"), up_to(waiting), "{calls}");
    }
}

#[test]
fn an_incomplete_write_is_no_loss_at_any_later_start() {
    let mut lab = filled();
    let name = names(&lab, ".log").pop().unwrap();
    let bytes = lab.disk.read(&name, 0, 1 << 20).unwrap();
    // The disk has kept later pages of the write, but not the first.
    lab.disk.write(&name, bytes.len() as u64 + 100, &bytes[..800]).unwrap();
    for _ in 0..2 {
        lab.restart();
        assert_eq!((lab.metric(DAMAGED), ERRORS.take()), (0, String::new()));
    }
    assert_eq!(lab.numbers_of("reader"), up_to(MESSAGES));
}

#[test]
fn a_run_of_a_version_without_a_witness_causes_no_report() {
    let mut lab = filled();
    let witness = lab.disk.read("committed", 0, 4096).unwrap();
    let first = names(&lab, ".log").remove(0);
    lab.restart();
    lab.numbers_of("reader");
    lab.wait(Duration::from_secs(60));
    assert!(names(&lab, &first).is_empty());
    lab.disk.write("committed", 0, &witness).unwrap();
    lab.restart();
    assert_eq!((lab.metric(DAMAGED), ERRORS.take()), (0, String::new()));
}
