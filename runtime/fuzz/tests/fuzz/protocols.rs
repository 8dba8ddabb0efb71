//! What comes from the network: MQTT, SPDY, DNS.

use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use sampan_mqtt_wire::server::{self as broker, Request};
use sampan_mqtt_wire::{Message, Packet, Qos, Version, topic};
use sampan_network::dns::{Machine, Objects, Resolver, Zone, server};
use sampan_network::service::{CachedService, CachedSlice};
use sampan_streaming::spdy::frame::{Decoder, Encoder, Frame, Reset};
use serde_json::json;
use tokio_util::codec::{Decoder as _, Encoder as _};
use tokio_util::sync::CancellationToken;

use crate::engine::Target;
use crate::mutate::Format;

#[test]
fn mqtt_packets() {
    let mut seeds = vec![
        // CONNACK, PUBLISH, SUBACK and DISCONNECT of version 5, with properties.
        b"\x20\x0e\x01\x00\x0b\x21\x00\x0a\x27\x00\x01\x00\x00\x13\x00\x3c".to_vec(),
        b"\x32\x1b\x00\x01t\x00\x07\x14\x02\x00\x00\x00\x09\x08\x00\x01r\x09\x00\x01c\x26\x00\x01k\x00\x01vp"
            .to_vec(),
        b"\x90\x04\x00\x01\x00\x01".to_vec(),
        b"\xe0\x06\x8b\x04\x1f\x00\x01x".to_vec(),
    ];
    for version in [Version::V311, Version::V5] {
        seeds.push(Packet::publish(version, &Message::new("a/b", "payload"), 1).unwrap().encode());
        seeds.push(Packet::subscription(version, "a/+/#", Some(Qos::AtLeastOnce), 2).unwrap().encode());
    }
    Target::new("mqtt", Format::Binary, &seeds).cases(5000).run(|input| {
        let mut rest = input.to_vec();
        let mut packets: Vec<_> = Packet::beginning(input).map(|(packet, _)| packet).into_iter().collect();
        packets.extend(std::iter::from_fn(|| Packet::take(&mut rest, 1 << 20).ok()?));
        for packet in &packets {
            drop((packet.connection_code(), packet.version(), packet.disconnection(), packet.encode()));
            for version in [Version::V311, Version::V5] {
                drop((packet.message(version), packet.acceptance(version)));
                drop((packet.filters(version), packet.acknowledgement(version)));
            }
        }
        rest.is_empty()
    });
}

#[test]
fn mqtt_packets_of_clients() {
    let seeds = [
        // CONNECT of version 5 with a will and a login, and of 3.1.1; PUBLISH, SUBSCRIBE, UNSUBSCRIBE, DISCONNECT.
        &b"\x10\x23\0\x04MQTT\x05\xce\0\x3c\x03\x21\0\x0a\0\x01c\x05\x18\0\0\0\x05\0\x01w\0\x01x\0\x01u\0\x01p"[..],
        b"\x10\x0d\0\x04MQTT\x04\x02\0\x3c\0\x01c",
        b"\x32\x1a\0\x01t\0\x07\x13\x02\0\0\0\x09\x08\0\x01r\x23\0\x01\x26\0\x01k\0\x01vp",
        b"\x82\x09\0\x01\x02\x0b\x07\0\x01#\x2d\xa2\x06\0\x02\0\0\x01#",
        b"\xe0\x07\x04\x05\x11\0\0\0\x09",
    ]
    .map(<[u8]>::to_vec);
    Target::new("mqtt-broker", Format::Binary, &seeds).cases(5000).run(|mut input| {
        while let Ok(Some(frame)) = broker::Frame::split(input, 1 << 20) {
            drop(frame.login());
            for version in [Version::V311, Version::V5] {
                if let Ok(Request::Publish(message)) = frame.request(version) {
                    let mut bytes = Vec::new();
                    message.encode(version, &mut bytes);
                    assert_eq!(bytes.len(), message.size(version));
                    let again = broker::Frame::split(&bytes, usize::MAX).unwrap().unwrap();
                    assert_eq!(again.request(version), Ok(Request::Publish(message)));
                }
            }
            input = &input[frame.size..];
        }
        input.is_empty()
    });
}

#[test]
fn mqtt_topics() {
    Target::new("topics", Format::Text, &["a/+/c/# a/b/c/d", "$share/g/a/+ a/b", "a.*.> a.b"]).run_text(
        |text| {
            let Some((filter, name)) = text.split_once(' ') else { return false };
            drop((topic::matches(filter, name), topic::filter_from_subject(filter)));
            topic::to_subject(&topic::from_subject(name));
            true
        },
    );
}

#[test]
fn spdy_frames() {
    let headers = || [("streamtype", "stdin"), ("port", "80")].into_iter().collect();
    let (mut encoder, mut seed) = (Encoder::new(), BytesMut::new());
    for frame in [
        Frame::Open { stream: 1, headers: headers(), end: false },
        Frame::Reply { stream: 1, headers: headers(), end: true },
        Frame::Data { stream: 1, bytes: "data".into(), end: true },
        Frame::Ping(1),
        Frame::Reset { stream: 1, why: Reset::Cancel },
        Frame::GoAway { last: 1 },
    ] {
        encoder.encode(frame, &mut seed).unwrap();
    }
    // Headers in a stored block of zlib, where mutations reach their lengths.
    let block = b"\x78\x01\x00\x0e\x00\xf1\xff\0\0\0\x01\0\0\0\x01k\0\0\0\x01v\x00\x00\x00\xff\xff";
    let stored = [&[0x80, 3, 0, 2, 0, 0, 0, 4 + block.len() as u8, 0, 0, 0, 1][..], block].concat();
    Target::new("spdy", Format::Binary, &[seed.to_vec(), stored]).cases(2000).run(|input| {
        let (mut decoder, mut received) = (Decoder::new(), BytesMut::new());
        for piece in input.chunks(61) {
            received.extend_from_slice(piece);
            loop {
                match decoder.decode(&mut received) {
                    Ok(Some(_)) => {}
                    Ok(None) => break,
                    Err(_) => return false,
                }
            }
        }
        received.is_empty()
    });
}

/// A cluster with one headless service.
struct OneService(Arc<CachedService>, Arc<CachedSlice>);

impl Objects for OneService {
    fn service(&self, _: &str, name: &str) -> Option<Arc<CachedService>> {
        (name == "web").then(|| Arc::clone(&self.0))
    }

    fn services(&self, wanted: &dyn Fn(&CachedService) -> bool) -> Vec<Arc<CachedService>> {
        wanted(&self.0).then(|| Arc::clone(&self.0)).into_iter().collect()
    }

    fn slices(&self, wanted: &dyn Fn(&CachedSlice) -> bool) -> Vec<Arc<CachedSlice>> {
        wanted(&self.1).then(|| Arc::clone(&self.1)).into_iter().collect()
    }

    fn complete(&self) -> bool {
        true
    }
}

/// A query with an EDNS record.
fn query(name: &str, kind: u8) -> Vec<u8> {
    let labels: Vec<u8> =
        name.split('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat()).collect();
    [
        &[0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1][..],
        &labels,
        &[0, 0, kind, 0, 1],
        &[0, 0, 41, 4, 0, 0, 0, 0, 0, 0, 0],
    ]
    .concat()
}

#[test]
fn dns_queries() {
    let metadata = json!({"name": "web", "namespace": "ns", "labels": {"kubernetes.io/service-name": "web"}});
    let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
    let service =
        json!({"metadata": metadata, "spec": {"clusterIP": "None", "clusterIPs": ["None"], "ports": ports}});
    let endpoints = json!([{"addresses": ["10.42.0.5"], "hostname": "a"}]);
    let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints});
    let (service, slice) = (serde_json::from_value(service).unwrap(), serde_json::from_value(slice).unwrap());
    let objects = Arc::new(OneService(Arc::new(service), Arc::new(slice)));
    let zone = Zone::new("cluster.local", None, vec!["10.42.0.0/16".parse().unwrap()], 1).unwrap();
    // Without resolvers, no query leaves this process.
    let machine = Machine::new(Path::new("/dev/null"), Path::new("/dev/null"));
    assert!(machine.resolv_conf().servers.is_empty());
    let resolver = Arc::new(Resolver::new(zone, None, objects, Arc::new(machine)));
    let seeds = [
        query("a.web.ns.svc.cluster.local", 1),
        query("_http._tcp.web.ns.svc.cluster.local", 33),
        query("10-42-0-5.ns.pod.cluster.local", 1),
        query("5.0.42.10.in-addr.arpa", 12),
        query(&format!("{}ip6.arpa", "f.".repeat(32)), 12),
    ];
    let mut last = query("cluster.local", 6);
    last[..2].copy_from_slice(b"id");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = runtime.block_on(async {
        let sockets = server::Sockets::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let client = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.connect(sockets.address().unwrap()).await.unwrap();
        tokio::spawn(server::run(resolver, sockets, CancellationToken::new()));
        client
    });
    // The server runs on the thread that waits for it, and has handled the input once it answers the query after it.
    Target::new("dns", Format::Binary, &seeds.clone()).cases(2000).run(move |input| {
        runtime.block_on(async {
            let (mut response, mut is_valid) = ([0; 4096], false);
            for query in [&input[..input.len().min(8192)], &last] {
                client.send(query).await.unwrap();
            }
            while client.recv(&mut response).await.is_ok() && !response.starts_with(b"id") {
                is_valid = response[3] & 15 != 1;
            }
            is_valid || seeds.iter().any(|seed| seed == input)
        })
    });
}
