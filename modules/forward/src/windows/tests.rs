//! Windows of ten seconds, fed with lines whose timestamps are seconds.

use super::*;
use crate::config::tests::config;
use crate::format::line;

const SECOND: i64 = 1_000_000_000;

fn windows(keys: &str) -> Windows {
    let text = format!("[[outputs.prometheus_client]]\n[[aggregators.basicstats]]\n{keys}");
    Windows::new(config(&text).unwrap().aggregators)
}

fn sums() -> Windows {
    windows("period = '10s'\nstats = ['count', 'sum']")
}

fn emitted(run: impl FnOnce(Emit<'_>)) -> Vec<String> {
    let mut lines = Vec::new();
    run(&mut |reading| lines.push(line::text(&Reading { time: reading.time / SECOND, ..reading })));
    lines
}

/// The windows that the readings close, and their refusals.
fn add(windows: &mut Windows, lines: &[&str]) -> Vec<String> {
    let mut events = Vec::new();
    for text in lines {
        let mut reading = line::reading(text);
        reading.time *= SECOND;
        let mut refusal = None;
        events.extend(emitted(|emit| refusal = windows.add(&reading, Duration::ZERO, emit).1));
        events.extend(refusal.map(|refusal| format!("{refusal:?}")));
    }
    events
}

fn close(windows: &mut Windows, clock: Clock, running: u64, unix: u64) -> Vec<String> {
    let now = Now { running: Duration::from_secs(running), unix: Duration::from_secs(unix) };
    emitted(|emit| windows.close_silent(clock, now, emit))
}

#[test]
fn statistics_are_those_of_telegraf_in_any_order_of_arrival() {
    let names = "'count','min','max','mean','variance','stdev','sum','first','last','diff','non_negative_diff',\
                 'rate','non_negative_rate','percent_change','interval'";
    let mut windows = windows(&format!("period = '10s'\nstats = [{names}]"));
    let lines = add(&mut windows, &["m a=4i 3", "m a=6,b=1,s=\"x\",t=true 1", "m a=2 5", "m a=0 11"]);
    let expected = "m a_count=3,a_min=2,a_max=6,a_mean=4,a_s2=4,a_stdev=2,a_sum=12,a_first=6,a_last=2,a_diff=-4,a_rate=-1,\
                    a_percent_change=-66.66666666666666,a_interval=4000000000i,\
                    b_count=1,b_min=1,b_max=1,b_mean=1,b_sum=1,b_first=1,b_last=1 10";
    assert_eq!(lines, [expected]);
}

#[test]
fn each_series_closes_its_own_windows_after_the_delay() {
    let mut windows = sums();
    assert!(add(&mut windows, &["m,t=a f=1 9", "m,t=a f=2 10", "m,t=b f=3 500"]).is_empty());
    assert_eq!(add(&mut windows, &["m,t=a f=4 11", "m,t=b f=5 501"]), ["m,t=a f_count=1,f_sum=1 10"]);
}

#[test]
fn a_late_reading_completes_its_window_until_that_is_forgotten() {
    let mut windows = sums();
    let lines = add(&mut windows, &["m f=1 1", "m f=0 11", "m f=2 2", "m f=0 12"]);
    assert_eq!(lines, ["m f_count=1,f_sum=1 10", "m f_count=2,f_sum=3 10"]);
    add(&mut windows, &["m f=0 21", "m f=0 31"]);
    assert_eq!(add(&mut windows, &["m f=4 3"]), ["Late"]);
    // This one has never been open.
    assert_eq!(add(&mut windows, &["m f=5 -15", "m f=0 32"]), ["m f_count=1,f_sum=5 -10"]);
}

#[test]
fn a_reading_from_the_future_does_not_close_the_time_before_it() {
    let mut windows = sums();
    add(&mut windows, &["m f=1 4000000000"]);
    for second in (1..1000).step_by(20) {
        assert!(!add(&mut windows, &[&format!("m f=1 {second}")]).contains(&"Late".into()), "{second}");
    }
}

#[test]
fn a_silent_series_is_closed_by_the_clock_unless_its_readings_may_wait_at_the_broker() {
    let mut windows = sums();
    add(&mut windows, &["m f=1 101", "ahead f=1 9001"]);
    assert!(close(&mut windows, Clock::CaughtUp, 1, 200).is_empty());
    assert!(close(&mut windows, Clock::CaughtUp, 5, 111).is_empty());
    assert!(close(&mut windows, Clock::Behind(105 * SECOND), 500, 600).is_empty());
    assert_eq!(close(&mut windows, Clock::CaughtUp, 5, 113), ["m f_count=1,f_sum=1 110"]);
    assert_eq!(close(&mut windows, Clock::CaughtUp, 13, 121), ["ahead f_count=1,f_sum=1 9010"]);
}

#[test]
fn a_checkpoint_keeps_the_windows_and_what_they_have_counted() {
    let mut before = sums();
    add(&mut before, &["m f=0 1", "m f=0 11", "m f=0 21", "m f=1 31"]);
    before.remember(7, 0, 1);
    let checkpoint = before.checkpoint();

    let mut after = windows("period = '10s'\nstats = ['sum']");
    assert!(emitted(|emit| after.restore(&checkpoint, Duration::ZERO, emit).unwrap()).is_empty());
    assert!(after.has_counted(7) && !after.has_counted(8));
    assert_eq!(after.bytes, before.bytes);
    assert_eq!(add(&mut after, &["m f=2 32", "m f=0 2", "m f=0 41"]), ["Late", "m f_sum=3 40"]);

    let mut edited = windows("period = '1m'");
    let orphans = emitted(|emit| edited.restore(&checkpoint, Duration::ZERO, emit).unwrap());
    assert_eq!(orphans, ["m f_count=1,f_sum=1 40"]);
    assert_eq!(sums().restore(&checkpoint[..checkpoint.len() - 1], Duration::ZERO, &mut drop), None);
}

#[test]
fn new_series_are_refused_while_open_windows_fill_the_memory() {
    let mut windows = sums();
    let refused = (0..10_000).position(|id| add(&mut windows, &[&format!("m,id={id} f=1 1")]) == ["Full"]);
    assert!(refused.is_some_and(|count| count > 2000), "{refused:?}");
    assert_eq!(add(&mut windows, &["m,id=0 f=1 11"]), ["m,id=0 f_count=1,f_sum=1 10"]);
    close(&mut windows, Clock::CaughtUp, 5, 15);
    assert!(add(&mut windows, &["m,id=new f=1 11"]).is_empty());
}
