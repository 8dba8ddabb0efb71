//! The exporter's rounds against a receiver on a loopback port.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message as _;
use sampan_kubelet::unsent_logs;
use sampan_meter::{Cap, Meter, Plan};
use sampan_trace::Tracer;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::config::tests::config;
use crate::exporter::{Options, Round, Worker, inbox};
use crate::otlp::{LogsRequest, TracesRequest};
use crate::{Telemetry, spool};

#[derive(Default)]
struct Received {
    status: u16,
    bytes: usize,
    /// The bodies of accepted records.
    lines: Vec<String>,
    /// The number of accepted spans.
    spans: usize,
}

fn serve(stream: &TcpStream, received: &Mutex<Received>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            reader.read_line(&mut head).ok().filter(|count| *count > 0)?;
        }
        let has_spans = head.starts_with("POST /v1/traces ");
        assert!((has_spans || head.starts_with("POST /v1/logs ")) && head.contains("api-key: a b"), "{head}");
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
        let mut packed = vec![0; length.parse().ok()?];
        reader.read_exact(&mut packed).ok()?;
        let mut body = Vec::new();
        flate2::read::GzDecoder::new(packed.as_slice()).read_to_end(&mut body).unwrap();
        let mut received = received.lock();
        received.bytes += head.len() + packed.len();
        if received.status == 200 && has_spans {
            let resources = TracesRequest::decode(body.as_slice()).unwrap().resource_spans.into_iter();
            received.spans += resources.flat_map(|of| of.scope_spans).flat_map(|scope| scope.spans).count();
        } else if received.status == 200 {
            let resources = LogsRequest::decode(body.as_slice()).unwrap().resource_logs.into_iter();
            let records = resources.flat_map(|of| of.scope_logs).flat_map(|scope| scope.log_records);
            received.lines.extend(records.filter_map(|record| record.body?.string_value));
        }
        let response = format!("HTTP/1.1 {} X\r\ncontent-length: 0\r\n\r\n", received.status);
        reader.get_mut().write_all(response.as_bytes()).ok()?;
    }
}

struct Node {
    directory: tempfile::TempDir,
    url: String,
    received: Arc<Mutex<Received>>,
    daily_limit: Option<u64>,
    spool_size: u64,
    meter: fn() -> Meter,
}

impl Node {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let received = Arc::new(Mutex::new(Received::default()));
        let shared = Arc::clone(&received);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || serve(&stream, &shared));
            }
        });
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("otlp")).unwrap();
        Self { directory, url, received, daily_limit: None, spool_size: 1 << 20, meter: Meter::default }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts the exporter anew, with a receiver that responds with `status`.
    fn start(&self, status: u16) -> (Worker, Telemetry) {
        self.start_with(status, (self.meter)())
    }

    fn start_with(&self, status: u16, meter: Meter) -> (Worker, Telemetry) {
        self.received.lock().status = status;
        let variables =
            [("ENDPOINT", self.url.as_str()), ("COMPRESSION", "gzip"), ("HEADERS", "api-key=a%20b")];
        let mut config = config(&variables).unwrap().unwrap();
        let options = Options {
            node: "n1".to_owned(),
            directory: self.path("otlp"),
            log_roots: vec![self.path("logs")],
            daily_limit: self.daily_limit,
            spool_size: self.spool_size,
            meter,
        };
        let inbox = inbox(&mut config, &options);
        (Worker::new(config, options, Arc::clone(&inbox), CancellationToken::new()), Telemetry(inbox))
    }

    fn write(&self, pod: &str, file: &str, numbers: Range<u32>) {
        let directory = self.path(&format!("logs/default_{pod}_uid/c"));
        fs::create_dir_all(&directory).unwrap();
        let lines: Vec<String> =
            numbers.map(|n| format!("2026-01-01T00:00:00Z stdout F {pod} {n}\n")).collect();
        let text = lines.concat().into_bytes();
        let bytes = if file.ends_with(".gz") { spool::gzip(&text).unwrap() } else { text };
        fs::write(directory.join(file), bytes).unwrap();
    }

    fn delete(&self, pod: &str) {
        let directory = self.path(&format!("logs/default_{pod}_uid"));
        unsent_logs::keep_pod(&directory);
        fs::remove_dir_all(directory).unwrap();
    }

    fn numbers(&self, pod: &str) -> Vec<u32> {
        self.received
            .lock()
            .lines
            .iter()
            .filter_map(|line| line.strip_prefix(pod)?.trim().parse().ok())
            .collect()
    }

    fn dropped(&self, data: &str) -> u64 {
        let state: Value = serde_json::from_slice(&fs::read(self.path("otlp/state.json")).unwrap()).unwrap();
        state["dropped"][data].as_u64().unwrap_or(0)
    }
}

async fn finish(mut worker: Worker) {
    while Box::pin(worker.round(Round::Ordinary)).await {}
    Box::pin(worker.round(Round::Last)).await;
}

#[tokio::test]
async fn an_outage_with_rotation_deletion_and_restarts_leaves_no_gap_and_no_duplicate() {
    let node = Node::new();
    node.write("web", "0.log", 0..10);
    finish(node.start(200).0).await;
    assert!(!node.path("otlp/pod-logs").exists(), "what is sent at once is not spooled");

    let (worker, telemetry) = node.start(503);
    telemetry.own_log("2026-01-01T00:00:00Z  WARN own 7\n");
    node.write("web", "0.log.1.gz", 0..5000);
    node.write("web", "0.log", 5000..5010);
    node.write("job", "0.log", 0..3);
    node.delete("job");
    finish(worker).await;
    fs::remove_file(node.path("logs/default_web_uid/c/0.log.1.gz")).unwrap();
    assert_eq!(fs::read_dir(node.path("unsent-logs")).unwrap().count(), 0);

    finish(node.start(200).0).await;
    assert_eq!(node.numbers("web"), Vec::from_iter(0..5010));
    assert_eq!((node.numbers("job"), node.numbers("own")), (vec![0, 1, 2], vec![7]));
    assert_eq!((node.dropped("pod-logs"), node.dropped("pod-log-bytes")), (0, 0));
}

#[tokio::test]
async fn a_rotation_ends_the_pause_between_rounds() {
    let node = Node::new();
    node.write("web", "0.log", 0..10);
    let (mut worker, _) = node.start(200);
    while Box::pin(worker.round(Round::Ordinary)).await {}
    tokio::time::pause();
    let minute = std::time::Duration::from_secs(60);
    node.write("web", "0.log", 0..20);
    assert!(tokio::time::timeout(minute, worker.pause()).await.is_err());
    node.write("web", "0.log.1.gz", 0..20);
    assert!(tokio::time::timeout(minute, worker.pause()).await.is_ok());
}

#[tokio::test]
async fn a_refused_batch_is_counted_and_does_not_block_the_next() {
    let node = Node::new();
    node.write("web", "0.log", 0..4);
    finish(node.start(400).0).await;
    node.write("web", "0.log", 0..6);
    finish(node.start(200).0).await;
    assert_eq!((node.numbers("web"), node.dropped("pod-logs")), (vec![4, 5], 4));
}

#[tokio::test]
async fn an_expired_token_keeps_the_backlog() {
    let node = Node::new();
    let (worker, _) = node.start(401);
    node.write("job", "0.log", 0..3000);
    node.delete("job");
    finish(worker).await;
    finish(node.start(403).0).await;
    finish(node.start(200).0).await;
    assert_eq!((node.numbers("job"), node.dropped("pod-logs")), (Vec::from_iter(0..3000), 0));
}

#[tokio::test]
async fn at_the_data_cap_the_export_waits_and_loses_nothing() {
    let mut node = Node::new();
    node.meter = || {
        let meter = Meter::default();
        meter.set_annotated(Plan { cap: Some(Cap::Bytes(10_000)), reset_day: None });
        meter
    };
    node.write("web", "0.log", 0..20_000);
    finish(node.start(200).0).await;
    assert!((1..20_000).contains(&node.numbers("web").len()) && node.received.lock().bytes < 20_000);
    node.meter = Meter::default;
    finish(node.start(200).0).await;
    assert_eq!(node.numbers("web"), Vec::from_iter(0..20_000));
}

fn make_spans(telemetry: &Telemetry, count: usize) {
    let tracer = Tracer::new(telemetry.tracing().unwrap(), Vec::new());
    for _ in 0..count {
        tracer.server_span(&mut http::Request::new(()), &http::uri::Scheme::HTTP);
    }
}

#[tokio::test]
async fn spans_wait_at_the_data_cap_in_bounded_memory() {
    let node = Node::new();
    let meter = Meter::default();
    meter.set_annotated(Plan { cap: Some(Cap::Bytes(10_000)), reset_day: None });
    meter.record(sampan_meter::Use::Telemetry, 10_000);
    let (mut worker, telemetry) = node.start_with(200, meter.clone());
    for _ in 0..4 {
        make_spans(&telemetry, 3000);
        assert!(!Box::pin(worker.round(Round::Ordinary)).await);
    }
    assert_eq!(node.received.lock().bytes, 0);
    assert!(!node.path("otlp/traces").exists());

    meter.set_annotated(Plan { cap: Some(Cap::Bytes(u64::MAX)), reset_day: None });
    finish(worker).await;
    let (sent, dropped) = (node.received.lock().spans as u64, node.dropped("traces"));
    assert!(sent > 0 && dropped > 0 && sent + dropped == 12_000, "{sent} sent, {dropped} dropped");
}

#[tokio::test]
async fn spans_that_still_wait_at_a_stop_are_counted() {
    let node = Node::new();
    let (worker, telemetry) = node.start(503);
    make_spans(&telemetry, 500);
    finish(worker).await;
    assert_eq!(node.dropped("traces"), 500);
    assert!(!node.path("otlp/traces").exists());
}

#[tokio::test]
async fn what_exceeds_the_spool_is_counted() {
    let mut node = Node::new();
    node.spool_size = 8192;
    let (worker, _) = node.start(503);
    node.write("job", "0.log", 0..5000);
    node.delete("job");
    finish(worker).await;
    finish(node.start(200).0).await;
    let (sent, dropped) = (node.numbers("job").len() as u64, node.dropped("pod-logs"));
    assert!(sent > 0 && dropped > 0 && sent + dropped == 5000, "{sent} sent, {dropped} dropped");
}

#[tokio::test]
async fn the_daily_limit_survives_crashes_and_leaves_room_for_events() {
    let mut node = Node::new();
    node.daily_limit = Some(40_000);
    node.write("chatty", "0.log", 0..20_000);
    node.write("quiet", "0.log", 0..2);
    let mut sent = Vec::new();
    for _ in 0..2 {
        // Without a last round, as after a crash.
        let (mut worker, _) = node.start(200);
        while Box::pin(worker.round(Round::Ordinary)).await {}
        sent.push(node.received.lock().bytes);
    }
    assert!(sent[0] > 0 && sent[0] <= 24_000 && sent[1] < sent[0] * 5 / 4, "{sent:?}");
    assert_eq!(node.numbers("quiet"), [0, 1]);
    let (worker, telemetry) = node.start(200);
    telemetry.event(&k8s_openapi::api::core::v1::Event {
        message: Some("event 1".to_owned()),
        ..Default::default()
    });
    finish(worker).await;
    assert_eq!(node.numbers("event"), [1]);
}
