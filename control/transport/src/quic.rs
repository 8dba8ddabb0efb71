//! The settings of QUIC, its stream for keep-alives, and what its errors mean.

use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, KeyInit as _, Mac};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ConnectionError, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use quinn_proto::crypto::{CryptoError, HmacKey};
use rustix::net::sockopt;
use rustls::AlertDescription;
use rustls::pki_types::CertificateDer;
use sampan_http::buffers::Sizes;
use sha2::Sha256;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::endpoint::EndpointConfig;
use crate::error::{RefusalCode, TransportError};
use crate::hello::PROTOCOL_LINKS;
use crate::identity::Role;
use crate::keep_alive::{Channel, KeepAlive, LinkKind, PeerActivity, Signal, SignalQueues};
use crate::mux::Side;
use crate::tls;
use crate::traffic::Traffic;
use crate::verify::{ExpectedPeer, FailureSlot};
use crate::windows::{self, Windows};

/// How a connection ended, as QUIC's application codes: the text says the rest.
pub(crate) const CLOSED: VarInt = VarInt::from_u32(0);
pub(crate) const REFUSED: VarInt = VarInt::from_u32(1);

/// Streams that a server may have open to another: forwarded requests are many.
const SERVER_STREAMS: u32 = 1024;
/// On a connection of pods: as many streams as clients have connections open at once.
pub(crate) const POD_STREAMS: u32 = 4096;
/// A restarted server informs each old peer that it does not know it; not more often than this.
const RESET_INTERVAL: Duration = Duration::from_millis(1);
/// Handshakes that wait to be looked at.
const MAX_INCOMING: usize = 1024;
/// The idle timeout where [`KeepAlive`] or the peer's shorter timeout ends a connection.
const LONG_IDLE: Duration = Duration::from_secs(3600);
/// How often a larger MTU is looked for; each attempt takes several full packets.
const MTU_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// The size of packets that every path carries. A metered endpoint accepts no larger ones, so its peers do not probe.
const METERED_MTU: u16 = 1200;

/// Signs and recognises stateless resets, so that the successor of a killed process can end its connections.
struct ResetKey(Hmac<Sha256>);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], out: &mut [u8]) {
        let signature = self.0.clone().chain_update(data).finalize().into_bytes();
        for (to, from) in out.iter_mut().zip(signature) {
            *to = from;
        }
    }

    fn signature_len(&self) -> usize {
        32
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        self.0.clone().chain_update(data).verify_slice(signature).map_err(|_| CryptoError)
    }
}

fn derive(key: &[u8; 64], label: &[u8]) -> Result<[u8; 32], TransportError> {
    let mac = Hmac::<Sha256>::new_from_slice(key).map_err(|e| TransportError::Settings(e.to_string()))?;
    Ok(mac.chain_update(label).finalize().into_bytes().into())
}

/// Connection ids and resets follow from one key, so that they mean the same after a restart.
pub(crate) fn endpoint_config(own: &EndpointConfig) -> Result<quinn::EndpointConfig, TransportError> {
    let reset_key = &own.reset_key;
    let reset = derive(reset_key, b"sampan stateless reset")?;
    let reset = Hmac::new_from_slice(&reset).map_err(|e| TransportError::Settings(e.to_string()))?;
    let [a, b, c, d, e, f, g, h, ..] = derive(reset_key, b"sampan connection ids")?;
    let ids = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
    let mut config = quinn::EndpointConfig::new(Arc::new(ResetKey(reset)));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)));
    config.min_reset_interval(RESET_INTERVAL);
    if own.link != LinkKind::Unmetered {
        config.max_udp_payload_size(METERED_MTU).map_err(|e| TransportError::Settings(e.to_string()))?;
    }
    Ok(config)
}

/// The settings for connections that this endpoint dials or accepts.
///
/// A connection has the shorter idle timeout of its two sides. So a server leaves timeout and keep-alives to those who
/// dial it, and a metered node leaves them to its peer: to QUIC's if that is a node or an older server, else to
/// [`KeepAlive`].
pub(crate) fn transport_config(
    config: &EndpointConfig,
    side: Side,
) -> Result<Arc<TransportConfig>, TransportError> {
    let is_metered = config.link != LinkKind::Unmetered;
    let is_passive = config.protocols.max >= PROTOCOL_LINKS
        && match side {
            Side::Dialler => is_metered,
            Side::Acceptor => config.identity.own().role == Role::Server,
        };
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.interval(MTU_INTERVAL);
    let idle = IdleTimeout::try_from(if is_passive { LONG_IDLE } else { config.idle_timeout })
        .map_err(|_| TransportError::Settings("the idle timeout is too long".to_owned()))?;
    if config.keep_alive.is_zero() || config.keep_alive >= config.idle_timeout {
        return Err(TransportError::Settings(
            "the keep-alive interval must be above zero and shorter than the idle timeout".to_owned(),
        ));
    }
    let sizes = Sizes::of_this_machine();
    let (windows, datagrams) = (Windows::of_node(sizes), windows::datagrams(sizes));
    let mut transport = TransportConfig::default();
    transport
        .initial_rtt(config.initial_rtt)
        .keep_alive_interval((!is_passive).then_some(config.keep_alive))
        .mtu_discovery_config((!is_metered).then_some(discovery))
        .max_idle_timeout(Some(idle))
        .max_concurrent_bidi_streams(config.max_streams.into())
        .max_concurrent_uni_streams(1_u32.into())
        .stream_receive_window(windows::stream(sizes).into())
        .receive_window(windows.receive.into())
        .send_window(windows.send.into())
        .datagram_receive_buffer_size(Some(datagrams))
        .datagram_send_buffer_size(datagrams);
    Ok(Arc::new(transport))
}

pub(crate) fn server_config(
    config: &EndpointConfig,
    transport: &Arc<TransportConfig>,
) -> Result<quinn::ServerConfig, TransportError> {
    let crypto = QuicServerConfig::try_from(tls::server_tls_config(&config.identity)?)
        .map_err(|e| TransportError::Settings(e.to_string()))?;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    server.transport_config(Arc::clone(transport)).migration(true).max_incoming(MAX_INCOMING);
    server.incoming_buffer_size_total(windows::datagrams(Sizes::of_this_machine()) as u64);
    Ok(server)
}

pub(crate) fn client_config(
    config: &EndpointConfig,
    transport: &Arc<TransportConfig>,
    expected: ExpectedPeer,
    verdict: &FailureSlot,
) -> Result<quinn::ClientConfig, TransportError> {
    let crypto = QuicClientConfig::try_from(tls::client_tls_config(&config.identity, expected, verdict)?)
        .map_err(|e| TransportError::Settings(e.to_string()))?;
    let mut client = quinn::ClientConfig::new(Arc::new(crypto));
    client.transport_config(Arc::clone(transport));
    Ok(client)
}

/// Enlarges the socket's buffers: with the kernel's default of about 200 KiB, bursts of pods' packets are lost.
pub(crate) fn widen_socket(socket: &std::net::UdpSocket) {
    let size = windows::datagrams(Sizes::of_this_machine());
    let widened = crate::system::set_receive_buffer(socket, size)
        .and_then(|()| sockopt::set_socket_send_buffer_size(socket, size));
    if let Err(error) = widened {
        tracing::debug!(%error, "failed to enlarge the UDP socket's buffers");
    }
}

/// Two servers allow each other more: snapshots, and streams of forwarded requests.
pub(crate) fn widen_between_servers(connection: &quinn::Connection) {
    set_windows(connection, Windows::between_servers(Sizes::of_this_machine()));
    connection.set_max_concurrent_bi_streams(SERVER_STREAMS.into());
}

/// See [`crate::Connection::carry_many`].
pub(crate) fn widen_for_pods(connection: &quinn::Connection) {
    set_windows(connection, Windows::for_pods(Sizes::of_this_machine()));
    connection.set_max_concurrent_bi_streams(POD_STREAMS.into());
}

fn set_windows(connection: &quinn::Connection, windows: Windows) {
    connection.set_receive_window(windows.receive.into());
    connection.set_send_window(windows.send.into());
}

/// The bytes of a connection's packets, with the headers of IP and UDP.
pub(crate) fn traffic(connection: &quinn::Connection) -> Traffic {
    let headers = if connection.remote_address().ip().to_canonical().is_ipv4() { 28 } else { 48 };
    let stats = connection.stats();
    Traffic {
        sent: stats.udp_tx.bytes + stats.udp_tx.datagrams * headers,
        received: stats.udp_rx.bytes + stats.udp_rx.datagrams * headers,
    }
}

/// Runs keep-alives on one unidirectional stream in each direction, until the connection ends.
pub(crate) async fn run_keep_alive(connection: quinn::Connection, keep_alive: Arc<KeepAlive>) {
    let observed = connection.clone();
    let (channel, SignalQueues { mut to_send, received }) = Channel::new(move || PeerActivity {
        received: observed.stats().udp_rx.datagrams,
        remote: Some(observed.remote_address()),
    });
    let sending = async {
        let mut stream = connection.open_uni().await.ok()?;
        stream.set_priority(1).ok()?;
        while let Some(signal) = to_send.recv().await {
            stream.write_u16(signal.encode()).await.ok()?;
        }
        Some(())
    };
    let receiving = async {
        let mut stream = connection.accept_uni().await.ok()?;
        while let Ok(word) = stream.read_u16().await {
            if let Some(signal) = Signal::decode(word) {
                received.send(signal).await.ok()?;
            }
        }
        Some(())
    };
    let carrying = async {
        tokio::join!(sending, receiving);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        why = keep_alive.run(channel) => {
            tracing::debug!(remote = %connection.remote_address(), why, "closing a connection");
            connection.close(CLOSED, why.as_bytes());
        }
        () = carrying => {}
        _ = connection.closed() => {}
    }
}

/// The certificates that the other side proved to have the key of.
pub(crate) fn peer_chain(connection: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    let chain =
        connection.peer_identity().and_then(|any| any.downcast::<Vec<CertificateDer<'static>>>().ok());
    chain.map(|chain| *chain).unwrap_or_default()
}

/// Why a connection ended, for people.
pub(crate) fn ending(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(close) if close.reason.is_empty() => {
            "the peer closed it".to_owned()
        }
        ConnectionError::ApplicationClosed(close) => String::from_utf8_lossy(&close.reason).into_owned(),
        ConnectionError::Reset => "the peer restarted".to_owned(),
        ConnectionError::TimedOut => "the peer does not respond".to_owned(),
        ConnectionError::LocallyClosed => "closed on this side".to_owned(),
        other => other.to_string(),
    }
}

/// Why a connection could not be made.
pub(crate) fn failure(address: &str, error: &ConnectionError) -> TransportError {
    let address = address.to_owned();
    match error {
        ConnectionError::TimedOut | ConnectionError::Reset => TransportError::Unreachable(address),
        ConnectionError::ConnectionClosed(close) => {
            match u64::from(close.error_code).checked_sub(0x100).map(u8::try_from) {
                Some(Ok(alert)) => alerted(address, AlertDescription::from(alert)),
                _ => TransportError::Handshake { address, reason: close.to_string() },
            }
        }
        ConnectionError::ApplicationClosed(_) => {
            TransportError::Refused { address, code: RefusalCode::Other, reason: ending(error) }
        }
        other => TransportError::Handshake { address, reason: other.to_string() },
    }
}

/// What a TLS alert of the other side means.
pub(crate) fn alerted(address: String, alert: AlertDescription) -> TransportError {
    match alert {
        AlertDescription::UnknownCA => TransportError::UnknownToPeer(address),
        AlertDescription::CertificateExpired => TransportError::Refused {
            address,
            code: RefusalCode::Expired,
            reason: "this machine's certificate has expired".to_owned(),
        },
        other => {
            TransportError::Handshake { address, reason: format!("the peer sent the TLS alert {other:?}") }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resets_are_recognised_by_a_successor_with_the_same_key_only() {
        let signed = |key: u8| {
            let key = ResetKey(Hmac::new_from_slice(&derive(&[key; 64], b"x").unwrap()).unwrap());
            let mut signature = [0; 32];
            key.sign(b"connection", &mut signature);
            (key, signature)
        };
        let ((first, signature), (second, _), (other, _)) = (signed(1), signed(1), signed(2));
        assert!(first.verify(b"connection", &signature).is_ok());
        assert!(second.verify(b"connection", &signature).is_ok());
        assert!(other.verify(b"connection", &signature).is_err());
    }
}
