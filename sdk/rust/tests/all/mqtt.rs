//! The client against Mosquitto and its command-line clients.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use sampan_guest::mqtt::{Acknowledge, Client, Event, Message, Options, Properties, Qos, Version};

use crate::{TEST_TIMEOUT, run};

const VERSIONS: [Version; 2] = [Version::V311, Version::V5];

pub struct Broker {
    folder: tempfile::TempDir,
    /// A loopback address of this test alone, so that no other test takes the port while the broker is down.
    host: String,
    port: u16,
    process: Option<Child>,
}

impl Broker {
    pub fn new(number: u8) -> Self {
        let host = format!("127.83.0.{number}");
        let port = TcpListener::bind((host.as_str(), 0)).unwrap().local_addr().unwrap().port();
        Self { folder: tempfile::tempdir().unwrap(), host, port, process: None }
    }

    pub fn start(&mut self, settings: &str) {
        let Self { folder, host, port, .. } = &*self;
        let config = format!(
            "user root\nlistener {port} {host}\nallow_anonymous true\nset_tcp_nodelay true\n{settings}\n"
        );
        std::fs::write(folder.path().join("conf"), config).unwrap();
        let mut command = Command::new("mosquitto");
        command.env("PATH", std::env::var("PATH").unwrap() + ":/usr/sbin");
        let started = command.args(["-c", "conf"]).current_dir(folder).stderr(Stdio::null()).spawn();
        self.process = Some(started.expect("the package mosquitto"));
        let begun = Instant::now();
        while TcpStream::connect((self.host.as_str(), self.port)).is_err() {
            assert!(begun.elapsed() < TEST_TIMEOUT, "mosquitto does not start");
            std::thread::sleep(Duration::from_millis(10));
        }
        // A lasting session, which collects the messages for `collected`.
        self.tool("sub", "-c -i reader -q 2 -t out/# -E");
    }

    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    fn tool(&self, name: &str, arguments: &str) -> String {
        run(&format!("mosquitto_{name} -h {} -p {} -V 5 {arguments}", self.host, self.port))
    }

    fn collected(&self, count: usize, format: &str) -> Vec<String> {
        let arguments = format!("-c -i reader -q 2 -t out/# -W 60 -C {count} -F {format}");
        self.tool("sub", &arguments).lines().map(str::to_owned).collect()
    }

    pub fn options(&self, version: Version) -> Options {
        let address = format!("{}:{}", self.host, self.port);
        Options { version, ..Options::new(address, "gateway", self.folder.path().join("outbox")) }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Polls until an event's debug text contains this part.
fn until(client: &mut Client, part: &str) -> Event {
    let begun = Instant::now();
    loop {
        let event = client.poll(TEST_TIMEOUT).expect(part);
        if format!("{event:?}").contains(part) {
            return event;
        }
        assert!(begun.elapsed() < TEST_TIMEOUT, "{part}: {event:?}");
    }
}

fn received(client: &mut Client) -> Message {
    let Event::Message(message) = until(client, "Message") else { panic!("no message") };
    message
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

#[test]
fn messages_outlast_an_outage_and_restarts_and_arrive_in_order() {
    for version in VERSIONS {
        let mut broker = Broker::new(1);
        let options = Options { outbox_bytes: 16 << 10, ..broker.options(version) };
        for part in numbers(300).chunks(100) {
            let mut client = Client::open(options.clone()).unwrap();
            until(&mut client, "Disconnected");
            part.iter().for_each(|number| client.publish(&Message::new("out/a", number.as_str())).unwrap());
        }
        broker.start("max_inflight_messages 3");
        Client::open(options.clone()).unwrap().close(TEST_TIMEOUT).unwrap();
        assert_eq!(broker.collected(300, "%p"), numbers(300));
        assert_eq!(Client::open(options).unwrap().backlog(), 0);
    }
}

#[test]
fn exactly_once_holds_when_connections_break_and_the_program_restarts() {
    for version in VERSIONS {
        let mut broker = Broker::new(2);
        broker.start("");
        let (proxy, direct) = (TcpListener::bind("127.0.0.1:0").unwrap(), broker.options(version));
        let options = Options { address: proxy.local_addr().unwrap().to_string(), ..direct.clone() };
        // Each connection ends after another number of the broker's bytes.
        std::thread::spawn(move || {
            for (near, bytes) in proxy.incoming().flatten().zip((4..30).cycle()) {
                let far = TcpStream::connect(&direct.address).unwrap();
                std::thread::scope(|scope| {
                    scope.spawn(|| std::io::copy(&mut &near, &mut &far));
                    let _ = std::io::copy(&mut (&far).take(bytes), &mut &near);
                    let _ = near.shutdown(Shutdown::Both);
                });
            }
        });
        let mut client = Client::open(options.clone()).unwrap();
        for number in numbers(30) {
            client.publish(&Message { qos: Qos::ExactlyOnce, ..Message::new("out/a", number) }).unwrap();
        }
        let mut restarts = 0;
        while client.close(TEST_TIMEOUT).is_err() {
            client = Client::open(options.clone()).unwrap();
            restarts += 1;
            assert!(restarts < 500);
        }
        assert!(restarts > 10);
        assert_eq!(broker.collected(30, "%p"), numbers(30));
    }
}

#[test]
fn subscriptions_outlast_the_broker_and_unhandled_messages_come_again() {
    for version in VERSIONS {
        let mut broker = Broker::new(3);
        let mut client = Client::open(broker.options(version)).unwrap();
        client.subscribe("in/+", Qos::ExactlyOnce).unwrap();
        for qos in [Qos::AtMostOnce, Qos::ExactlyOnce, Qos::AtLeastOnce] {
            broker.stop();
            broker.start("");
            until(&mut client, "Subscribed");
            let message = Message { qos, ..Message::new("in/large", vec![qos as u8; 300_000]) };
            client.publish(&message).unwrap();
            assert!(received(&mut client) == message);
            broker.tool("pub", &format!("-t in/a -q {} -m on", qos as u8));
            assert_eq!(received(&mut client), Message { qos, ..Message::new("in/a", "on") });
        }
        client = Client::open(broker.options(version)).unwrap();
        assert_eq!(received(&mut client).payload, b"on");
        client.unsubscribe("in/+").unwrap();
        client.subscribe("other", Qos::AtLeastOnce).unwrap();
        until(&mut client, "Subscribed");
        broker.tool("pub", "-t in/a -q 1 -m unwanted");
        broker.tool("pub", "-t other -q 1 -m wanted");
        assert_eq!(received(&mut client).payload, b"wanted");
    }
}

#[test]
fn messages_come_again_until_the_program_acknowledges_them() {
    for version in VERSIONS {
        let mut broker = Broker::new(8);
        broker.start("");
        broker.tool("pub", "-t in/a -q 1 -r -m retained");
        let mut client = Client::open(broker.options(version)).unwrap();
        client.set_acknowledge(Acknowledge::Manually);
        client.subscribe("in/a", Qos::AtLeastOnce).unwrap();
        assert!(received(&mut client).retain);
        let first = client.delivery();
        broker.tool("pub", "-t in/a -q 1 -m live");
        assert!(!received(&mut client).retain);
        client.acknowledge(first);
        client.close(TEST_TIMEOUT).unwrap();
        assert_eq!(received(&mut Client::open(broker.options(version)).unwrap()).payload, b"live");
    }
}

#[test]
fn a_received_message_that_is_too_large_holds_nothing_up() {
    let mut broker = Broker::new(6);
    broker.start("");
    broker.tool("pub", &format!("-t in/large -q 1 -r -m {}", "x".repeat(100_000)));
    let mut client =
        Client::open(Options { max_packet_bytes: 100, ..broker.options(Version::V311) }).unwrap();
    client.subscribe("in/#", Qos::AtLeastOnce).unwrap();
    client.publish(&Message::new("in/small", "1")).unwrap();
    until(&mut client, "a message from in/large");
    assert_eq!(received(&mut client), Message::new("in/small", "1"));
}

#[test]
fn a_message_at_which_the_broker_disconnects_is_discarded_and_the_others_arrive() {
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let mut broker = Broker::new(7);
        broker.start("max_packet_size 200");
        let options = broker.options(Version::V311);
        let mut client = Client::open(options.clone()).unwrap();
        client.publish(&Message { qos, ..Message::new("out/large", vec![0; 500_000]) }).unwrap();
        numbers(3).into_iter().for_each(|number| client.publish(&Message::new("out/a", number)).unwrap());
        let (mut discarded, mut restarts) = (Vec::new(), 0);
        while client.backlog() > 0 {
            match client.poll(Duration::from_millis(10)) {
                Some(Event::Discarded(what)) => discarded.push(what),
                // A new client connects without a pause.
                Some(Event::Disconnected(_)) => {
                    (client, restarts) = (Client::open(options.clone()).unwrap(), restarts + 1);
                    assert!(restarts < 20, "{qos:?}");
                }
                _ => {}
            }
        }
        assert_eq!(broker.collected(3, "%p"), numbers(3));
        let expected = ["a message to out/large: the broker closes the connection whenever it is sent"];
        // Without an acknowledgement, a message is done once the socket has taken it.
        assert!(discarded == expected || qos == Qos::AtMostOnce, "{qos:?}: {discarded:?}");
    }
}

#[test]
fn version_5_carries_properties_and_follows_the_brokers_limits() {
    let mut broker = Broker::new(4);
    std::fs::write(broker.folder.path().join("acl"), "topic readwrite out/#\n").unwrap();
    broker.start("max_packet_size 200\nmax_qos 1\nacl_file acl");
    let mut client = Client::open(broker.options(Version::V5)).unwrap();
    client.subscribe("out/#", Qos::AtLeastOnce).unwrap();
    assert_eq!(
        client.publish(&Message::new("a", vec![0; 1 << 20])).unwrap_err().kind(),
        ErrorKind::InvalidInput
    );
    client.publish(&Message::new("out/large", vec![0; 200])).unwrap();
    until(&mut client, "out/large: it is larger");
    client.publish(&Message::new("secret", "")).unwrap();
    until(&mut client, "secret: not authorized");
    let properties = Properties {
        expiry: None,
        content_type: Some("text/plain".into()),
        response_topic: Some("back".into()),
        correlation_data: Some(b"7".into()),
        user: vec![("unit".into(), "Wh".into())],
    };
    let message = Message { properties, ..Message::new("out/a", "1") };
    client.publish(&Message { qos: Qos::ExactlyOnce, ..message.clone() }).unwrap();
    assert_eq!(received(&mut client), message);
    assert_eq!(broker.collected(1, "%p,%C,%R,%D,%P"), ["1,text/plain,back,7,unit:Wh"]);
}

#[test]
fn logins_are_checked_and_the_will_follows_only_a_broken_connection() {
    for version in VERSIONS {
        let mut broker = Broker::new(5);
        run(&format!("mosquitto_passwd -c -b {}/passwords meter right", broker.folder.path().display()));
        broker.start("password_file passwords");
        let open = |password: &str, will: &str, event: &str| {
            let (login, will) =
                (Some(("meter".into(), password.into())), Some(Message::new("out/will", will)));
            let mut client = Client::open(Options { login, will, ..broker.options(version) }).unwrap();
            until(&mut client, event);
            client
        };
        open("wrong", "refused", "not authorized");
        let mut client = open("right", "closed", "Connected");
        client.publish(&Message { retain: true, ..Message::new("state", "kept") }).unwrap();
        client.close(TEST_TIMEOUT).unwrap();
        drop(open("right", "broken", "Connected"));
        assert_eq!(broker.collected(1, "%p"), ["broken"]);
        assert_eq!(broker.tool("sub", "-t state -C 1 -W 60"), "kept\n");
    }
}

#[test]
fn a_broker_that_falls_silent_is_noticed() {
    let (listener, folder) = (TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempdir().unwrap());
    let options = Options::new(listener.local_addr().unwrap().to_string(), "a", folder.path());
    let broker = std::thread::spawn(move || {
        let (mut stream, mut heard) = (listener.accept().unwrap().0, Vec::new());
        stream.write_all(&[0x20, 2, 0, 0]).unwrap();
        stream.read_to_end(&mut heard).unwrap();
        heard
    });
    let mut client =
        Client::open(Options { keep_alive: 1, timeout: Duration::from_secs(4), ..options }).unwrap();
    until(&mut client, "Connected");
    until(&mut client, "does not answer");
    assert!(broker.join().unwrap().ends_with(&[0xc0, 0]));
}

#[test]
fn a_client_that_negotiates_speaks_the_newest_version_that_the_broker_accepts() {
    let mut broker = Broker::new(60);
    broker.start("");
    let mut client = Client::open(broker.options(Version::V311)).unwrap();
    client.negotiate_version();
    client.publish(&Message::new("out/a", "new")).unwrap();
    until(&mut client, "Connected");
    assert_eq!(client.version(), Version::V5);
    client.close(TEST_TIMEOUT).unwrap();
    assert_eq!(broker.collected(1, "%p"), ["new"]);

    broker.stop();
    let old = TcpListener::bind((broker.host.as_str(), broker.port)).unwrap();
    let accepting = std::thread::spawn(move || {
        [1, 0].map(|code| {
            let (mut stream, mut connect) = (old.accept().unwrap().0, [0; 9]);
            stream.read_exact(&mut connect).unwrap();
            stream.write_all(&[0x20, 2, 0, code]).unwrap();
            (connect[8], stream)
        })
    });
    let mut client = Client::open(broker.options(Version::V5)).unwrap();
    client.negotiate_version();
    assert!(matches!(client.poll(TEST_TIMEOUT), Some(Event::Connected)));
    assert_eq!(accepting.join().unwrap().map(|(level, _)| level), [5, 4]);
}

#[test]
fn a_link_that_returns_between_the_two_attempts_does_not_cost_mqtt_5() {
    let broker = Broker::new(61);
    let listener = TcpListener::bind((broker.host.as_str(), broker.port)).unwrap();
    let accepting = std::thread::spawn(move || {
        let (v5, v311): (&[u8], &[u8]) = (&[0x20, 3, 0, 0, 0], &[0x20, 2, 0, 0]);
        [v5, &[], v311, v5].map(|response| {
            let (mut stream, mut connect) = (listener.accept().unwrap().0, [0; 9]);
            stream.read_exact(&mut connect).unwrap();
            stream.write_all(response).unwrap();
            // Without a response, the connection ends as one through a cut link does.
            (connect[8], (!response.is_empty()).then_some(stream))
        })
    });
    let mut client = Client::open(broker.options(Version::V5)).unwrap();
    client.negotiate_version();
    until(&mut client, "Connected");
    client.reconnect();
    until(&mut client, "Connected");
    assert_eq!(client.version(), Version::V5);
    assert_eq!(accepting.join().unwrap().map(|(level, _)| level), [5, 5, 4, 5]);
}

#[test]
fn with_a_write_delay_only_unacknowledged_messages_reach_the_disk() {
    let mut broker = Broker::new(40);
    let (options, message) = (broker.options(Version::V5), Message::new("out/a", "1"));
    let stored = || Client::open(options.clone()).unwrap().backlog();
    broker.start("");
    let mut client = Client::open(options.clone()).unwrap();
    client.set_write_delay(TEST_TIMEOUT);
    until(&mut client, "Connected");
    client.publish(&message).unwrap();
    client.close(TEST_TIMEOUT).unwrap();
    assert_eq!(broker.collected(1, "%p"), ["1"]);
    assert_eq!(std::fs::read_dir(&options.outbox).unwrap().count(), 1, "only the file head");

    let mut client = Client::open(options.clone()).unwrap();
    client.set_write_delay(TEST_TIMEOUT);
    until(&mut client, "Connected");
    client.publish(&message).unwrap();
    drop(client);
    assert!(stored() > 0, "written at the client's end");

    let mut client = Client::open(options.clone()).unwrap();
    let delay = Duration::from_millis(200);
    client.set_write_delay(delay);
    while client.backlog() > 0 {
        client.poll(delay);
    }
    broker.stop();
    client.publish(&message).unwrap();
    std::thread::sleep(delay);
    client.poll(Duration::ZERO);
    assert!(stored() > 0, "written after the delay");
}
