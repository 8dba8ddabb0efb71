//! Beacons: broadcasts with which a node says where it is, while it misses a neighbour. They let two machines find each
//! other when both have new addresses or ports. A beacon is only a hint where to dial: the handshake proves the key.

use std::net::SocketAddr;
use std::time::Duration;

use sampan_network::lan::{Broadcasts, Lan};
use sampan_transport::{Endpoint, KeyId};
use sampan_util::backoff::Backoff;

/// The UDP port of beacons.
const PORT: u16 = 6445;
/// What a beacon begins with. The ID of the sender's key and the port of its endpoint follow.
const MAGIC: &[u8] = b"sampan/1";
/// The pause before the first beacon, in which most neighbours are found at their known addresses. It doubles,
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// up to this.
const MAX_PAUSE: Duration = Duration::from_secs(20);

/// Sends beacons for ever, and passes the key and the address in each one that arrives to `sighted`.
pub(super) async fn search(endpoint: &Endpoint, sighted: impl Fn(KeyId, SocketAddr)) {
    let socket = match Broadcasts::bind(PORT) {
        Ok(socket) => socket,
        Err(error) => {
            tracing::warn!(port = PORT, %error, "failed to open the UDP port at which a site's machines find each other");
            return std::future::pending().await;
        }
    };
    let own = endpoint.local_address();
    let beacon = encode(endpoint.identity().own().key, own.port());
    let sending = async {
        let mut backoff = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
        loop {
            tokio::time::sleep(backoff.next_delay()).await;
            socket.send(&Lan::of_socket(own.ip()), &beacon).await;
        }
    };
    let receiving = async {
        let mut buffer = [0; 64];
        loop {
            let Ok((length, mut sender)) = socket.receive(&mut buffer).await else {
                tokio::time::sleep(FIRST_PAUSE).await;
                continue;
            };
            if let Some((key, port)) = buffer.get(..length).and_then(decode) {
                sender.set_port(port);
                sighted(key, sender);
            }
        }
    };
    tokio::select! {
        () = sending => {}
        () = receiving => {}
    }
}

fn encode(key: KeyId, port: u16) -> Vec<u8> {
    [MAGIC, &key.0, &port.to_be_bytes()].concat()
}

/// Further bytes are ignored, so that a later version may append fields.
fn decode(beacon: &[u8]) -> Option<(KeyId, u16)> {
    let (key, rest) = beacon.strip_prefix(MAGIC)?.split_first_chunk()?;
    Some((KeyId(*key), u16::from_be_bytes(*rest.first_chunk()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_beacon_is_read() {
        let beacon = encode(KeyId([7; 32]), 40_000);
        assert_eq!(decode(&[&beacon[..], b"more"].concat()), Some((KeyId([7; 32]), 40_000)));
        assert_eq!(decode(&beacon[..beacon.len() - 1]), None);
        assert_eq!(decode(&[0; 64]), None);
    }
}
