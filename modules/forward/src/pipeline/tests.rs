//! When messages become safe, and what outlasts a kill. The tests stand in for the servers by emptying the backlogs.

use std::fs;

use tempfile::TempDir;

use super::*;
use crate::config::tests::config;
use crate::format::line;

const DATABASE: &str = "[[outputs.influxdb]]\nurls = ['http://db']\n";
const SUMS: &str = "[[aggregators.basicstats]]\nperiod = '10s'\nstats = ['sum']\ndrop_original = true\n";
const NOW: Now = Now { running: Duration::ZERO, unix: Duration::from_secs(5) };

fn open(data: &TempDir, text: &str) -> Pipeline {
    let storage =
        Storage { data: data.path().into(), is_volume: true, queue_bytes: 1 << 20, rejected_bytes: 1 << 20 };
    Pipeline::open(config(text).unwrap(), &storage, Duration::ZERO)
}

fn take_from(pipeline: &mut Pipeline, payload: &str, origin: Origin) -> u64 {
    let sequence = pipeline.next_sequence();
    pipeline.take(&Message::new("modbus/m/1/readings", payload), origin, NOW);
    sequence
}

fn take(pipeline: &mut Pipeline, payload: &str) -> u64 {
    take_from(pipeline, payload, Origin::default())
}

fn deliver(pipeline: &mut Pipeline, output: usize) -> Vec<String> {
    let backlog = &mut pipeline.sinks.outputs[output].backlog;
    let mut lines = Vec::new();
    while let Some(entry) = backlog.front().unwrap().front() {
        lines.push(line::text(&Reading::decode(&entry.bytes).unwrap()));
        backlog.remove(&[0]);
    }
    lines
}

fn reasons(pipeline: &mut Pipeline) -> Vec<String> {
    let mut problems = Vec::new();
    pipeline.add_problems(Duration::ZERO, &mut problems);
    problems.into_iter().map(|problem| problem.reason).collect()
}

#[test]
fn a_reading_without_a_timestamp_gets_the_time_at_which_the_broker_has_received_it() {
    let data = TempDir::new().unwrap();
    let mut pipeline = open(&data, DATABASE);
    let mut message = Message::new("modbus/m/1/readings", "m f=1\nm f=2 7");
    message.properties.user.push((ARRIVAL_TIME.to_owned(), "1234".to_owned()));
    pipeline.next_sequence();
    pipeline.take(&message, Origin::default(), NOW);
    take(&mut pipeline, "m f=3");
    assert_eq!(deliver(&mut pipeline, 0), ["m f=1 1234", "m f=2 7", "m f=3 5000000000"]);
}

#[test]
fn a_message_is_safe_once_every_output_that_wants_it_has_it() {
    let data = TempDir::new().unwrap();
    let mut pipeline = open(
        &data,
        &format!("[global_tags]\nsite = '1'\n{DATABASE}{DATABASE}namepass = ['b']\nfieldexclude = ['y']"),
    );
    let first = take(&mut pipeline, "a x=1 1");
    let second = take(&mut pipeline, "b x=1,y=2 2");
    pipeline.secure(Pressure::BrokerWaits, Duration::ZERO);
    assert_eq!(pipeline.first_unsafe(), first);
    assert_eq!(deliver(&mut pipeline, 0), ["a,site=1 x=1 1", "b,site=1 x=1,y=2 2"]);
    assert_eq!(pipeline.first_unsafe(), second);
    assert_eq!(deliver(&mut pipeline, 1), ["b,site=1 x=1 2"]);
    assert_eq!(pipeline.first_unsafe(), second + 1);
}

#[test]
fn processors_run_before_and_after_the_windows_unless_the_agent_skips_that() {
    let input = "[[inputs.mqtt_consumer]]\ntopic_tag = ''\n\
                 topic_parsing = [{topic = 'modbus/#', measurement = '_/name/#'}]\n";
    let scale = "[[processors.scale]]\nscaling = [{fields = ['x*'], offset = 1}]\n";
    for (agent, sum) in [
        ("", 23),
        ("skip_processors_after_aggregators = true", 22),
        ("skip_processors_before_aggregators = true", 21),
    ] {
        let data = TempDir::new().unwrap();
        let mut pipeline = open(&data, &format!("[agent]\n{agent}\n{input}{scale}{SUMS}{DATABASE}"));
        take(&mut pipeline, "a x=10 1\nb x=10 2\nc x=0 11000000000");
        assert_eq!(deliver(&mut pipeline, 0), [format!("m x_sum={sum} 10000000000")]);
    }
}

#[test]
fn a_message_that_its_parser_refuses_is_set_aside() {
    let data = TempDir::new().unwrap();
    let mut pipeline = open(&data, &format!("[[inputs.mqtt_consumer]]\ndata_format = 'value'\n{DATABASE}"));
    take(&mut pipeline, "4");
    take(&mut pipeline, "off");
    assert_eq!(deliver(&mut pipeline, 0), ["mqtt_consumer,topic=modbus/m/1/readings value=4i 5000000000"]);
    assert_eq!(reasons(&mut pipeline), ["MessagesRejected"]);
}

#[test]
fn an_empty_message_is_skipped() {
    let data = TempDir::new().unwrap();
    let mut pipeline = open(&data, DATABASE);
    let sequence = take(&mut pipeline, "");
    assert_eq!(pipeline.first_unsafe(), sequence + 1);
    assert!(reasons(&mut pipeline).is_empty());
}

#[test]
fn the_largest_array_of_a_plc_arrives_with_its_quality() {
    let data = TempDir::new().unwrap();
    let mut pipeline = open(&data, DATABASE);
    let items = String::from_iter((0..10_000).map(|index| format!(r#","wave[{index}]":1.5"#)));
    let rest = r#""name":"plc","tags":{"id":"ns=2;s=Wave"},"timestamp":1"#;
    take(&mut pipeline, &format!(r#"{{"fields":{{"Quality":"Good (0x0)"{items}}},{rest}}}"#));
    let lines = deliver(&mut pipeline, 0);
    assert!(lines[0].starts_with(r#"plc,id=ns\=2;s\=Wave Quality="Good (0x0)",wave[0]=1.5,"#));
    assert!(lines.iter().all(|line| line.starts_with("plc,id=") && line.ends_with(" 1000000000")));
    assert_eq!(lines.concat().matches("]=1.5").count(), 10_000);
}

#[test]
fn a_window_is_saved_only_under_pressure_and_counts_a_repeated_message_once() {
    let data = TempDir::new().unwrap();
    let text = format!("{DATABASE}{SUMS}");
    let untimed = Origin { packet_id: 7, ..Origin::default() };
    let mut killed = open(&data, &text);
    let first = take(&mut killed, "m f=1 1");
    take_from(&mut killed, "m f=10", untimed);
    let last = take_from(&mut killed, "m f=10", untimed);
    killed.secure(Pressure::None, Duration::ZERO);
    assert_eq!(killed.first_unsafe(), first);
    assert!(!data.path().join("windows").exists());
    killed.secure(Pressure::BrokerWaits, Duration::ZERO);
    assert_eq!(killed.first_unsafe(), last + 1);
    take(&mut killed, "m f=100 2");

    let mut pipeline = open(&data, &text);
    take(&mut pipeline, "m f=1 1");
    take_from(&mut pipeline, "m f=10", Origin { is_duplicate: true, ..untimed });
    take(&mut pipeline, "m f=100 2");
    take(&mut pipeline, "m f=0 11000000000");
    assert_eq!(deliver(&mut pipeline, 0), ["m f_sum=121 10000000000"]);
}

#[test]
fn a_long_replay_counts_once_and_a_late_reading_after_it_counts() {
    let data = TempDir::new().unwrap();
    let text = format!("{DATABASE}{SUMS}");
    let take_all = |pipeline: &mut Pipeline, times: std::ops::Range<u64>| {
        times.for_each(|time| _ = take(pipeline, &format!("m f=1 {time}")));
    };
    let mut killed = open(&data, &text);
    take_all(&mut killed, 0..1000);
    killed.secure(Pressure::BrokerWaits, Duration::ZERO);

    let mut pipeline = open(&data, &text);
    take_all(&mut pipeline, 100..1500);
    take(&mut pipeline, "m f=0.5 3");
    pipeline.connected();
    take_all(&mut pipeline, 900..2000);
    take(&mut pipeline, "m f=0 11000000000");
    assert_eq!(deliver(&mut pipeline, 0), ["m f_sum=2000.5 10000000000"]);
}

#[test]
fn a_window_that_was_not_delivered_is_emitted_again_after_a_kill() {
    let data = TempDir::new().unwrap();
    let text = format!("{DATABASE}{SUMS}");
    let mut killed = open(&data, &text);
    take(&mut killed, "m f=1 1");
    killed.secure(Pressure::BrokerWaits, Duration::ZERO);
    let closing = take(&mut killed, "m f=0 11000000000");
    killed.secure(Pressure::BrokerWaits, Duration::ZERO);
    assert_eq!(killed.first_unsafe(), closing);

    let mut pipeline = open(&data, &text);
    take(&mut pipeline, "m f=0 11000000000");
    assert_eq!(deliver(&mut pipeline, 0), ["m f_sum=1 10000000000"]);
}

#[test]
fn without_a_volume_a_stop_leaves_everything_with_the_broker() {
    for is_volume in [true, false] {
        let data = TempDir::new().unwrap();
        let text = format!("{DATABASE}{DATABASE}[[aggregators.basicstats]]");
        let mut pipeline = Pipeline { is_volume, ..open(&data, &text) };
        let sequence = take(&mut pipeline, "m f=1 1");
        deliver(&mut pipeline, 0);
        pipeline.secure(Pressure::Closing, Duration::ZERO);
        assert_eq!(pipeline.first_unsafe() > sequence, is_volume);
        assert_eq!(data.path().join("windows").exists(), is_volume);
    }
}

#[test]
fn a_damaged_checkpoint_is_reported() {
    let data = TempDir::new().unwrap();
    fs::write(data.path().join("windows"), [1, 9]).unwrap();
    assert_eq!(reasons(&mut open(&data, &format!("{DATABASE}{SUMS}"))), ["DataLost"]);
}

#[test]
fn readings_of_qos_0_are_queued_at_a_stop_and_follow_their_output() {
    let data = TempDir::new().unwrap();
    let mut pipeline = open(&data, DATABASE);
    take(&mut pipeline, "m f=1 1");
    pipeline.mark_unheld();
    pipeline.secure(Pressure::Closing, Duration::ZERO);

    let mended = DATABASE.replace("//db", "//mended");
    let id = open(&data, &mended).sinks.outputs[0].config.id.clone();
    let other = "[[outputs.http]]\nurl = 'http://other'\n";
    let mut pipeline = open(&data, other);
    assert!(deliver(&mut pipeline, 0).is_empty());
    assert_eq!(reasons(&mut pipeline), ["QueueWithoutOutput"]);
    assert_eq!(deliver(&mut open(&data, &format!("{other}alias = '{id}'")), 0), ["m f=1 1"]);
}

#[test]
fn invalid_lines_are_set_aside_and_can_be_mended_and_tried_again() {
    let data = TempDir::new().unwrap();
    let mut pipeline = open(&data, DATABASE);
    let sequence = take(&mut pipeline, "m f=1 1\nm f=oops 2");
    assert_eq!(deliver(&mut pipeline, 0), ["m f=1 1"]);
    assert_eq!(pipeline.first_unsafe(), sequence + 1);
    assert_eq!(reasons(&mut pipeline), ["MessagesRejected"]);

    let text = fs::read_to_string(data.path().join("rejected.jsonl")).unwrap();
    fs::write(data.path().join("retry.jsonl"), text.replace("oops", "2")).unwrap();
    pipeline.look_for_retry();
    pipeline.advance_retry(NOW);
    assert!(data.path().join("retrying.jsonl").exists());
    assert_eq!(deliver(&mut pipeline, 0), ["m f=2 2"]);
    pipeline.advance_retry(NOW);
    assert!(!data.path().join("retrying.jsonl").exists());
}
