//! The client against mocks that behave as AWS IoT Core, Azure Event Grid and Azure IoT Hub are documented to.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use sampan_guest::mqtt::wire::{Packet, kind};
use sampan_guest::mqtt::{Client, Event, Message, Options, Qos, Version};

use crate::TEST_TIMEOUT;

enum Reaction {
    Take,
    Ignore,
    Close,
}

struct Mock {
    folder: tempfile::TempDir,
    options: Options,
    taken: Arc<Mutex<Vec<Message>>>,
    /// The kinds of all packets that it has read.
    kinds: Arc<Mutex<Vec<u8>>>,
}

impl Mock {
    /// A broker whose CONNACK has these properties.
    fn start(
        version: Version,
        properties: &[u8],
        mut react: impl FnMut(&Message) -> Reaction + Send + 'static,
    ) -> Self {
        let (listener, folder) = (TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempdir().unwrap());
        let options = Options {
            version,
            ..Options::new(listener.local_addr().unwrap().to_string(), "a", folder.path())
        };
        let mock = Self { folder, options, taken: Arc::default(), kinds: Arc::default() };
        let (taken, kinds) = (mock.taken.clone(), mock.kinds.clone());
        let connack = match version {
            Version::V311 => vec![0, 0],
            Version::V5 => [&[0, 0, properties.len() as u8], properties].concat(),
        };
        let mut respond = move |packet: Packet| {
            kinds.lock().unwrap().push(packet.kind);
            let response = match packet.kind {
                kind::CONNECT => Packet::new(kind::CONNACK, &connack),
                kind::PINGREQ => Packet::new(kind::PINGRESP, &[]),
                kind::PUBLISH => {
                    let (message, id) = packet.message(version)?;
                    match react(&message) {
                        Reaction::Take => taken.lock().unwrap().push(message),
                        Reaction::Ignore => return Some(Vec::new()),
                        Reaction::Close => return None,
                    }
                    Packet::new(kind::PUBACK, &id.to_be_bytes())
                }
                _ => return None,
            };
            Some(response.encode())
        };
        std::thread::spawn(move || {
            'connections: for mut stream in listener.incoming().flatten() {
                stream.set_nodelay(true).unwrap();
                let (mut input, mut buffer) = (Vec::new(), [0; 4096]);
                while let Ok(length @ 1..) = stream.read(&mut buffer) {
                    input.extend(&buffer[..length]);
                    while let Some(packet) = Packet::take(&mut input, u32::MAX).unwrap() {
                        if respond(packet).is_none_or(|bytes| stream.write_all(&bytes).is_err()) {
                            continue 'connections;
                        }
                    }
                }
            }
        });
        mock
    }

    fn client(&self) -> Client {
        Client::open(self.options.clone()).unwrap()
    }

    fn payloads(&self) -> Vec<usize> {
        self.taken
            .lock()
            .unwrap()
            .iter()
            .map(|message| str::from_utf8(&message.payload).unwrap().parse().unwrap())
            .collect()
    }
}

fn numbered(count: usize) -> Vec<Message> {
    (0..count).map(|number| Message::new("out/a", number.to_string())).collect()
}

/// Empties the outbox, and returns what was given up.
fn drain(client: &mut Client) -> Vec<String> {
    let (begun, mut discarded) = (Instant::now(), Vec::new());
    while client.backlog() > 0 {
        assert!(begun.elapsed() < TEST_TIMEOUT);
        if let Some(Event::Discarded(what)) = client.poll_with(TEST_TIMEOUT, &[]) {
            discarded.push(what);
        }
    }
    discarded
}

#[test]
fn messages_that_the_broker_drops_without_a_word_are_sent_again() {
    for version in [Version::V311, Version::V5] {
        let mut count = 0;
        let mock = Mock::start(version, &[], move |_| {
            count += 1;
            if (101..=110).contains(&count) { Reaction::Ignore } else { Reaction::Take }
        });
        let mut client = mock.client();
        client.set_ack_timeout(Duration::from_millis(200));
        let receipt = client.publish_all(&numbered(115)).unwrap();
        assert!(!client.is_settled(receipt));
        assert_eq!(drain(&mut client), [""; 0]);
        assert!(client.is_settled(receipt));
        assert!((0..115).all(|number| mock.payloads().contains(&number)));
        // MQTT 5 repeats only on a new connection, and the DISCONNECT prevents the will.
        assert_eq!(mock.kinds.lock().unwrap().contains(&kind::DISCONNECT), version == Version::V5);
    }
}

#[test]
fn a_rate_that_is_set_is_kept() {
    let mock = Mock::start(Version::V311, &[], |_| Reaction::Take);
    let (begun, mut client) = (Instant::now(), mock.client());
    client.set_rate(50.try_into().ok());
    client.publish_all(&numbered(30)).unwrap();
    drain(&mut client);
    assert!(begun.elapsed() >= Duration::from_millis(500));
    assert_eq!(mock.payloads(), (0..30).collect::<Vec<_>>());
}

#[test]
fn a_broker_over_its_quota_that_drops_each_connection_costs_no_message() {
    let mut drops = 0;
    let mock = Mock::start(Version::V311, &[], move |_| {
        drops += 1;
        if drops <= 100 { Reaction::Close } else { Reaction::Take }
    });
    let mut client = mock.client();
    client.publish_all(&numbered(5)).unwrap();
    // A new client connects without a pause.
    for _ in 0..200 {
        if client.close(TEST_TIMEOUT).is_ok() {
            break;
        }
        client = mock.client();
    }
    assert!(mock.payloads().ends_with(&[0, 1, 2, 3, 4]), "{:?}", mock.payloads());
    assert_eq!((mock.client().backlog(), mock.client().rejected()), (0, 0));
}

#[test]
fn the_client_does_without_what_the_broker_announces_that_it_lacks() {
    // A session of an hour, at most QoS 1, and no retained messages, wildcards or shared subscriptions.
    let properties = [0x11, 0, 0, 14, 16, 0x24, 1, 0x25, 0, 0x28, 0, 0x2a, 0];
    let mock = Mock::start(Version::V5, &properties, |_| Reaction::Take);
    let mut client = mock.client();
    client.subscribe("in/#", Qos::AtLeastOnce).unwrap();
    client.subscribe("$share/group/in", Qos::AtLeastOnce).unwrap();
    client.publish(&Message { qos: Qos::ExactlyOnce, retain: true, ..Message::new("a", "1") }).unwrap();
    let expected = [
        "the request for the filter $share/group/in: the broker has no shared subscriptions",
        "the request for the filter in/#: the broker has no wildcards",
    ];
    assert_eq!(drain(&mut client), expected);
    assert_eq!(*mock.taken.lock().unwrap(), [Message::new("a", "1")]);
    assert_eq!((client.capabilities().unwrap().session_expiry, client.is_resumed()), (Some(3600), false));
}

#[test]
fn a_highest_quality_of_service_can_be_set_for_a_broker_that_announces_none() {
    let react =
        |message: &Message| if message.qos == Qos::ExactlyOnce { Reaction::Close } else { Reaction::Take };
    let mock = Mock::start(Version::V311, &[], react);
    let mut client = mock.client();
    client.set_max_qos(Qos::AtLeastOnce);
    client.publish(&Message { qos: Qos::ExactlyOnce, ..Message::new("a", "1") }).unwrap();
    client.close(TEST_TIMEOUT).unwrap();
    assert_eq!(mock.payloads(), [1]);
}

/// Version 0.4 has published 30 messages into that directory, got three acknowledged, and then lost its connection.
#[test]
fn an_outbox_of_the_released_version_is_sent_whole() {
    let mock = Mock::start(Version::V311, &[], |_| Reaction::Take);
    for file in
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/all/released-outbox").read_dir().unwrap().flatten()
    {
        std::fs::copy(file.path(), mock.folder.path().join(file.file_name())).unwrap();
    }
    let mut client = mock.client();
    client.publish(&Message::new("out/a", "30")).unwrap();
    assert_eq!(drain(&mut client), [""; 0]);
    assert_eq!(mock.payloads(), (3..=30).collect::<Vec<_>>());
}
