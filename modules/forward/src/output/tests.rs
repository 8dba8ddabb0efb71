//! What responses do to an output's backlog and problems. The tests stand in for the connection.

use tempfile::TempDir;

use super::*;
use crate::config::tests::config;
use crate::format::line;

const DATABASE: &str =
    "[[outputs.influxdb_v2]]\nurls = ['http://db']\nbucket = 'b'\ncontent_encoding = 'identity'\n";
const PROMETHEUS: &str = "[[outputs.http]]\nurl = 'http://db'\ndata_format = 'prometheusremotewrite'";
const OUT_OF_ORDER: &str = "out of order sample";

struct Fixture {
    output: Output,
    rejected: Rejected,
    data: TempDir,
    /// The body of the last request.
    sent: String,
}

impl Fixture {
    /// An output with these further keys, and this many bytes of room for rejected readings.
    fn new(keys: &str, room: u64, lines: &[&str]) -> Self {
        let data = TempDir::new().unwrap();
        let config = config(&format!("{DATABASE}{keys}")).unwrap().outputs.remove(0);
        let mut output = Output::open(config, data.path(), 1 << 20);
        for text in lines {
            output.add(&line::reading(text), 1, Duration::ZERO);
        }
        std::fs::write(data.path().join("rejected.jsonl"), "").unwrap();
        Self { output, rejected: Rejected::new(data.path(), room), data, sent: String::new() }
    }

    /// Starts an output to Prometheus, with what the former one has left on the disk.
    fn start_prometheus(&mut self) {
        self.output = Output::open(config(PROMETHEUS).unwrap().outputs.remove(0), self.data.path(), 1 << 20);
    }

    fn prometheus() -> Self {
        let mut fixture = Self::new("", 10_000, &[]);
        fixture.start_prometheus();
        fixture
    }

    /// Adds the readings of the message with this number.
    fn add(&mut self, sequence: u64, lines: &[&str]) {
        for text in lines {
            self.output.add(&line::reading(text), sequence, Duration::ZERO);
        }
    }

    /// The readings that are set aside.
    fn set_aside(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.data.path().join("rejected.jsonl")).unwrap();
        let records = text.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        records.map(|record| record["reading"].as_str().unwrap().to_owned()).collect()
    }

    /// Responds to a request for the first reading, and returns how many readings are left.
    fn respond(&mut self, status: u16, body: &str) -> usize {
        self.finish(Ok(Response { status, body: body.into(), ..Response::default() }))
    }

    fn finish(&mut self, result: Result<Response, Failure>) -> usize {
        let Output { config, backlog, floats, .. } = &mut self.output;
        let (request, batch) =
            request::write(config, &config.servers[0].url, backlog.front().unwrap(), 1, floats).unwrap();
        self.sent = String::from_utf8_lossy(&request.body).into_owned();
        self.output.request = Some(Purpose::Write(batch));
        self.output.finish(result, Duration::ZERO, &mut self.rejected);
        self.output.backlog.memory_count()
    }

    fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        self.output.add_problems(Duration::from_mins(1), &mut problems);
        problems
    }
}

#[test]
fn refused_readings_hold_up_no_others_and_those_without_room_are_counted() {
    let mut fixture = Fixture::new("", 5000, &["m f=1 1"; 100]);
    assert_eq!((0..99).map(|_| fixture.respond(400, "")).last(), Some(1));
    let kept = std::fs::read_to_string(fixture.data.path().join("rejected.jsonl")).unwrap().lines().count();
    let mut problems = Vec::new();
    fixture.rejected.add_problems(Duration::from_mins(1), &mut problems);
    assert!(
        problems[1].message.starts_with(&format!("{} rejected readings were dropped", 99 - kept)),
        "{problems:?}"
    );
    assert_eq!(fixture.respond(204, ""), 0);
}

#[test]
fn a_refusal_for_age_asks_for_the_steady_values_once() {
    let mut fixture = Fixture::new("", 1000, &["m f=1 1", "m f=1 900000000000"]);
    for asks in [true, false] {
        fixture.respond(400, "out of bounds");
        assert_eq!(std::mem::take(&mut fixture.output.may_lack_values), asks);
    }
}

#[test]
fn readings_of_the_same_age_are_refused_together() {
    let lines = [0, 30, 60, 61, 0].map(|seconds| format!("m f=1i {seconds}000000000"));
    let lines = lines.each_ref().map(String::as_str);
    assert_eq!(Fixture::new("", 1000, &lines).respond(400, "out of bounds"), 2);
    assert_eq!(Fixture::new("", 1000, &["m f=1 1"; 5]).respond(400, "out of order sample"), 4);
    assert_eq!(Fixture::new("bucket_tag = 'to'", 1000, &["m f=1 1"; 5]).respond(400, "out of bounds"), 4);
}

#[test]
fn an_integer_that_the_database_has_as_a_float_is_written_so_from_then_on() {
    let mut fixture = Fixture::new("", 1000, &["m a=1i 1", "m a=2i,b=2i 2", "m a=3i,b=3i 3"]);
    for (status, sent, left) in [
        (400, "m a=1i 1", 3),
        (204, "m a=1 1", 2),
        (400, "m a=2,b=2i 2", 2),
        (400, "m a=2,b=2 2", 1),
        (204, "m a=3,b=3i 3", 0),
    ] {
        assert_eq!(fixture.respond(status, "field type conflict"), left);
        assert_eq!(fixture.sent.trim(), sent);
    }
    fixture.output = Output::open(fixture.output.config, fixture.data.path(), 1 << 20);
    fixture.output.add(&line::reading("m a=4i,b=4i 4"), 1, Duration::ZERO);
    fixture.respond(204, "");
    assert_eq!(fixture.sent.trim(), "m a=4,b=4i 4");
}

#[test]
fn a_field_that_the_database_has_as_an_integer_stays_one_beside_floats() {
    let mut fixture = Fixture::new("", 1000, &["m a=1i,b=1i 1", "m a=2i,b=2i 2"]);
    for (status, field, sent, left) in [
        (400, "a", "m a=1i,b=1i 1", 2),
        (400, "b", "m a=1,b=1 1", 2),
        (204, "", "m a=1,b=1i 1", 1),
        (400, "b", "m a=2,b=2i 2", 1),
        (400, "b", "m a=2,b=2 2", 0),
    ] {
        let body =
            format!(r#"{{"error":"field type conflict: input field \"{field}\" on measurement \"m\""}}"#);
        assert_eq!(fixture.respond(status, &body), left);
        assert_eq!(fixture.sent.trim(), sent);
    }
}

#[test]
fn a_new_database_gets_the_steady_values() {
    let mut fixture = Fixture::new("", 1000, &["m f=1 1"; 2]);
    for (creation, asks) in [(Creation::NotNeeded, false), (Creation::Tried, true)] {
        fixture.output.creation = creation;
        fixture.respond(204, "");
        assert_eq!(fixture.output.may_lack_values, asks);
    }
}

#[test]
fn readings_that_prometheus_takes_for_one_are_a_problem() {
    for (second, count) in
        [("m f=1 1", 1), ("m f=1 0", 0), ("m f=1 1000000", 0), ("m g=1 1", 0), ("m,id=b f=1 1", 0)]
    {
        let mut fixture = Fixture::prometheus();
        fixture.add(1, &["m f=1 0", second]);
        assert_eq!(fixture.problems().len(), count, "{second}");
    }
}

#[test]
fn readings_that_the_broker_repeats_are_set_aside_only_if_they_were_out_of_order_before() {
    let mut fixture = Fixture::prometheus();
    fixture.output.duplicate = Some(1);
    fixture.add(1, &["m f=1 10", "m f=2 30", "m f=3 20", "n f=4 20"]);
    fixture.add(2, &["o f=5 10"]);
    let left = [(); 5].map(|()| fixture.respond(400, OUT_OF_ORDER));
    assert_eq!(left, [4, 3, 2, 1, 0]);
    assert_eq!(fixture.set_aside(), ["m f=3 20", "o f=5 10"]);
}

#[test]
fn a_repeated_reading_is_set_aside_for_any_other_reason() {
    let mut fixture = Fixture::prometheus();
    fixture.output.duplicate = Some(1);
    fixture.add(1, &["m f=1 10"]);
    fixture.respond(400, "duplicate sample for timestamp");
    assert_eq!(fixture.set_aside(), ["m f=1 10"]);
}

#[test]
fn a_reading_that_a_poller_repeats_is_not_set_aside_but_another_value_of_its_time_is() {
    let mut fixture = Fixture::prometheus();
    fixture.add(1, &["m f=1 10", "m f=2 20", "m f=1 10", "m f=9 10"]);
    for (status, body) in [(204, ""), (204, ""), (400, OUT_OF_ORDER), (400, OUT_OF_ORDER)] {
        fixture.respond(status, body);
    }
    assert_eq!(fixture.set_aside(), ["m f=9 10"]);
}

#[test]
fn a_reading_is_not_set_aside_if_an_earlier_request_may_have_delivered_it() {
    let response = |status| Ok(Response { status, ..Response::default() });
    for (has_sent, result, count) in [
        (true, Err(Failure::TimedOut), 0),
        (true, response(504), 0),
        (true, response(503), 1),
        (false, Err(Failure::Unreachable("connection refused".into())), 1),
    ] {
        let mut fixture = Fixture::prometheus();
        fixture.output.client.has_sent = has_sent;
        fixture.add(1, &["m f=1 10"]);
        assert_eq!(fixture.finish(result), 1);
        assert_eq!(fixture.respond(400, OUT_OF_ORDER), 0);
        assert_eq!(fixture.set_aside().len(), count);
    }
}

#[test]
fn after_a_restart_only_the_queues_first_record_may_have_been_delivered() {
    let mut fixture = Fixture::prometheus();
    for text in ["m f=1 10", "n f=1 10"] {
        fixture.add(1, &[text]);
        fixture.output.spill(Duration::ZERO);
    }
    fixture.start_prometheus();
    for _ in 0..2 {
        fixture.respond(400, OUT_OF_ORDER);
    }
    assert_eq!(fixture.set_aside(), ["n f=1 10"]);
}

#[test]
fn the_name_time_is_changed_for_influxdb() {
    let mut fixture = Fixture::new("", 1000, &["m,time=a time=1,time_=2 1"]);
    fixture.respond(204, "");
    assert_eq!(fixture.sent.trim(), "m,time_=a time__=1,time_=2 1");
}

#[test]
fn a_missing_bucket_holds_up_only_the_configurations_own() {
    let mut fixture = Fixture::new("bucket_tag = 'to'", 1000, &["m,to=typo f=1 1", "m f=1 1"]);
    assert_eq!(fixture.respond(404, "bucket not found"), 1);
    assert_eq!(fixture.respond(404, "bucket not found"), 1);
}

#[test]
fn a_portal_or_a_proxy_without_its_server_is_no_fault_of_the_settings() {
    for (status, body, cause) in [
        (200, "<html>", Cause::Peer),
        (302, "", Cause::Peer),
        (404, "404 page not found", Cause::Peer),
        (404, "bucket not found", Cause::Settings),
        (401, "", Cause::Settings),
        (403, "<html>", Cause::Peer),
        (402, "", Cause::Peer),
    ] {
        let mut fixture = Fixture::new("", 1000, &["m f=1 1"]);
        fixture.respond(status, body);
        assert_eq!(fixture.respond(status, body), 1);
        assert_eq!(fixture.problems()[0].cause, cause, "{status} {body}");
    }
}

#[test]
fn insecure_skip_verify_says_that_the_certificate_is_checked() {
    for (keys, expected) in [("", "has no effect without tls_ca"), ("tls_ca = '/ca'", "only skips")] {
        let warnings = config(&format!("{DATABASE}insecure_skip_verify = true\n{keys}")).unwrap().warnings;
        assert!(warnings[0].contains(expected), "{warnings:?}");
    }
    let mut fixture = Fixture::new("insecure_skip_verify = true", 0, &[]);
    for _ in 0..2 {
        fixture
            .output
            .fail(sampan_http::Ended::Tls(std::io::Error::other("unknown issuer")).into(), Duration::ZERO);
    }
    assert!(fixture.problems()[0].message.ends_with("even with insecure_skip_verify"));
    assert_eq!(fixture.problems()[0].cause, Cause::Peer);
}
