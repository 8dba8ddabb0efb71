//! Accepts messages like a broker of MQTT 3.1.1, and prints them.

use std::io;

use sampan_guest::mqtt::wire::{Packet, kind};
use sampan_guest::mqtt::{Qos, Version};

pub fn run() -> io::Result<()> {
    crate::serve::serve("0.0.0.0:1883", &mut answer)
}

fn answer(input: &mut Vec<u8>) -> io::Result<Option<Vec<u8>>> {
    let mut output = Vec::new();
    while let Some(packet) = Packet::take(input, 1 << 20)? {
        let answer = match (packet.kind, packet.message(Version::V311)) {
            (kind::CONNECT, _) => Packet::new(kind::CONNACK, &[0, 0]),
            (kind::PINGREQ, _) => Packet::new(kind::PINGRESP, &[]),
            (kind::DISCONNECT, _) => return Ok(None),
            (kind::PUBLISH, Some((message, id))) if message.qos != Qos::ExactlyOnce => {
                println!("{}: {}", message.topic, String::from_utf8_lossy(&message.payload));
                if message.qos == Qos::AtMostOnce {
                    continue;
                }
                Packet::new(kind::PUBACK, &id.to_be_bytes())
            }
            _ => return Err(io::Error::other("the collector only accepts messages of QoS 0 and 1")),
        };
        output.extend(answer.encode());
    }
    Ok(Some(output))
}
