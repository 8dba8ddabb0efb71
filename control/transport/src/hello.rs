//! The hello that begins every connection: which protocol versions, which build, what time it is; and
//! what follows from it: the protocol, or a refusal. Pure over any byte stream; the TLS below has
//! authenticated it.
//!
//! The protocol and the build say all that a peer can do. A build before the previous release is refused here, so
//! nothing else has to find out a peer's age.
//!
//! The dialling side writes its hello, the accepting side answers with its own or with a refusal.
//! Fields are only ever appended (trailing bytes are ignored by older builds).

use std::fmt;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sampan_util::release::Release;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::certificate::Checked;
use crate::clock::{Clock, Validity, validity};
use crate::error::{RefusalCode, TransportError};
use crate::frame::{self, FrameError};
use crate::identity::Role;
use crate::keep_alive::LinkKind;
use crate::mux::Side;
use crate::quic;

/// The newest protocol that this build speaks.
pub const PROTOCOL: u32 = 4;
/// The oldest protocol that this build speaks: the previous release offers no newer one under `--emulated-version`.
pub const PROTOCOL_OLDEST: u32 = 3;

/// The first protocol in which a node announces the kind of its link.
pub(crate) const PROTOCOL_LINKS: u32 = 4;

const LIMIT: usize = 4096;
/// Later times than the end of the year 9999 are invalid.
const LAST: u64 = 253_402_300_799;

/// The protocol versions that a build speaks. A build speaks its own and the one before, at least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProtocolRange {
    /// The oldest.
    pub min: u32,
    /// The newest.
    pub max: u32,
}

impl ProtocolRange {
    /// What this build speaks, but nothing newer than `max`: it behaves as the older build did.
    #[must_use]
    pub fn upto(max: u32) -> Self {
        Self { min: PROTOCOL_OLDEST, max: max.clamp(PROTOCOL_OLDEST, PROTOCOL) }
    }

    /// The highest version that both speak.
    #[must_use]
    pub fn agree(self, other: Self) -> Option<u32> {
        let highest = self.max.min(other.max);
        (highest >= self.min.max(other.min)).then_some(highest)
    }
}

impl Default for ProtocolRange {
    fn default() -> Self {
        Self::upto(PROTOCOL)
    }
}

impl fmt::Display for ProtocolRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "{}", self.max)
        } else {
            write!(f, "{} to {}", self.min, self.max)
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Hello {
    protocols: ProtocolRange,
    build: String,
    /// The sender's clock, in seconds since 1970, right or wrong.
    time: u64,
    link: LinkKind,
}

impl Hello {
    fn time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.time.min(LAST))
    }
}

#[derive(Debug, Serialize, Deserialize)]
enum HelloResponse {
    Welcome(Hello),
    Refused { code: RefusalCode, reason: String, hello: Hello },
}

/// What this side's hello is made of.
pub(crate) struct HelloParams<'a> {
    pub(crate) protocols: ProtocolRange,
    pub(crate) build: &'a str,
    pub(crate) clock: &'a dyn Clock,
    pub(crate) role: Role,
    pub(crate) link: LinkKind,
}

impl HelloParams<'_> {
    fn hello(&self) -> Hello {
        let time = self.clock.now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Hello { protocols: self.protocols, build: self.build.to_owned(), time, link: self.link }
    }

    /// What both sides conclude from the other's hello.
    fn negotiate(
        &self,
        side: Side,
        address: &str,
        peer: &Checked,
        theirs: &Hello,
    ) -> Result<Negotiated, TransportError> {
        if let Some(release) =
            Release::of_version(&theirs.build).filter(|theirs| theirs.is_too_old_for(self.build))
        {
            let name = peer.identity.name.clone();
            return Err(TransportError::TooOld { name, ours: self.build.to_owned(), theirs: release });
        }
        let Some(protocol) = self.protocols.agree(theirs.protocols) else {
            return Err(TransportError::Protocol {
                address: address.to_owned(),
                ours: self.protocols,
                theirs: theirs.protocols,
            });
        };
        let link = match (side, self.role, peer.identity.role) {
            _ if protocol < PROTOCOL_LINKS => None,
            (Side::Dialler, Role::Node, Role::Server) => Some((side, self.link)),
            (Side::Acceptor, Role::Server, Role::Node) => Some((side, theirs.link)),
            _ => None,
        };
        match validity(peer.not_after, self.clock.moment(), theirs.time()) {
            Validity::Valid => {
                Ok(Negotiated { protocol, build: theirs.build.clone(), time: theirs.time(), link })
            }
            Validity::Expired => {
                Err(TransportError::Expired { address: address.to_owned(), name: peer.identity.name.clone() })
            }
        }
    }
}

/// What a hello led to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Negotiated {
    pub(crate) protocol: u32,
    pub(crate) build: String,
    pub(crate) time: SystemTime,
    /// This side and the kind of link, if a node dialled a server and both know such kinds.
    pub(crate) link: Option<(Side, LinkKind)>,
}

/// The dialling side.
pub(crate) async fn dial<S>(
    stream: &mut S,
    terms: &HelloParams<'_>,
    address: &str,
    peer: &Checked,
) -> Result<Negotiated, TransportError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let broken = |e: FrameError| broken(address, &e);
    frame::write(stream, &terms.hello(), LIMIT).await.map_err(broken)?;
    match frame::read(stream, LIMIT).await.map_err(broken)? {
        Some(HelloResponse::Welcome(theirs)) => terms.negotiate(Side::Dialler, address, peer, &theirs),
        Some(HelloResponse::Refused { code: RefusalCode::Protocol, hello, .. }) => {
            Err(TransportError::Protocol {
                address: address.to_owned(),
                ours: terms.protocols,
                theirs: hello.protocols,
            })
        }
        Some(HelloResponse::Refused { code, reason, .. }) => {
            Err(TransportError::Refused { address: address.to_owned(), code, reason })
        }
        None => Err(broken(FrameError::Truncated)),
    }
}

/// The accepting side. [`was_answered`] is true of an error after which a refusal was sent.
pub(crate) async fn accept<S>(
    stream: &mut S,
    terms: &HelloParams<'_>,
    address: &str,
    peer: &Checked,
) -> Result<Negotiated, TransportError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let broken = |e: FrameError| broken(address, &e);
    let theirs: Hello =
        frame::read(stream, LIMIT).await.map_err(broken)?.ok_or_else(|| broken(FrameError::Truncated))?;
    let judged = terms.negotiate(Side::Acceptor, address, peer, &theirs);
    let hello = terms.hello();
    let answer = match &judged {
        Ok(_) => HelloResponse::Welcome(hello),
        Err(TransportError::Expired { .. }) => HelloResponse::Refused {
            code: RefusalCode::Expired,
            reason: format!("the certificate of {} has expired", peer.identity),
            hello,
        },
        // The peer prints the reason of this code as it is.
        Err(error @ TransportError::TooOld { .. }) => {
            HelloResponse::Refused { code: RefusalCode::Other, reason: error.to_string(), hello }
        }
        Err(_) => HelloResponse::Refused {
            code: RefusalCode::Protocol,
            reason: format!("protocol {} is spoken here, not {}", terms.protocols, theirs.protocols),
            hello,
        },
    };
    frame::write(stream, &answer, LIMIT).await.map_err(broken)?;
    judged
}

/// Whether the accepting side sent a refusal before this error, which should arrive.
pub(crate) fn was_answered(error: &TransportError) -> bool {
    matches!(
        error,
        TransportError::Expired { .. } | TransportError::Protocol { .. } | TransportError::TooOld { .. }
    )
}

fn broken(address: &str, error: &FrameError) -> TransportError {
    match error {
        FrameError::Io(error) => broken_io(address, error),
        other => TransportError::Handshake { address: address.to_owned(), reason: other.to_string() },
    }
}

/// The error when TLS over TCP breaks; with TLS 1.3 a server's verdict on our certificate comes after
/// the handshake.
pub(crate) fn broken_io(address: &str, error: &io::Error) -> TransportError {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::AlertReceived(alert)) => quic::alerted(address.to_owned(), *alert),
        _ => TransportError::Handshake { address: address.to_owned(), reason: error.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{PeerTime, Skew};
    use crate::identity::{KeyId, PeerIdentity};

    struct Fixed(SystemTime, SystemTime);

    impl Clock for Fixed {
        fn now(&self) -> SystemTime {
            self.0
        }
        fn floor(&self) -> SystemTime {
            self.1
        }
        fn observe(&self, _: &PeerTime) {}
        fn clock_skew(&self) -> Option<Skew> {
            None
        }
    }

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn peer(not_after: u64) -> Checked {
        let identity =
            PeerIdentity { name: "a".to_owned(), role: Role::Server, key: KeyId([1; 32]), unit: None };
        Checked { identity, not_after: at(not_after) }
    }

    async fn exchange(
        dialler: (ProtocolRange, Fixed, Checked),
        acceptor: (ProtocolRange, Fixed, Checked),
    ) -> (Result<Negotiated, TransportError>, Result<Negotiated, TransportError>) {
        let (mut a, mut b) = tokio::io::duplex(4096);
        let terms =
            |(protocols, clock, _): &(ProtocolRange, Fixed, Checked)| (*protocols, Fixed(clock.0, clock.1));
        let ((dp, dc), (ap, ac)) = (terms(&dialler), terms(&acceptor));
        let dialling = HelloParams {
            protocols: dp,
            build: "new",
            clock: &dc,
            role: Role::Server,
            link: LinkKind::Unmetered,
        };
        let accepting = HelloParams {
            protocols: ap,
            build: "old",
            clock: &ac,
            role: Role::Server,
            link: LinkKind::Unmetered,
        };
        tokio::join!(
            dial(&mut a, &dialling, "them", &acceptor.2),
            accept(&mut b, &accepting, "us", &dialler.2)
        )
    }

    #[test]
    fn the_highest_common_version_is_agreed_on() {
        let range = |min, max| ProtocolRange { min, max };
        let cases = [
            (range(1, 1), range(1, 1), Some(1)),
            (range(1, 2), range(1, 1), Some(1)),
            (range(1, 2), range(2, 3), Some(2)),
            (range(2, 3), range(2, 3), Some(3)),
            (range(2, 3), range(1, 1), None),
            (range(1, 1), range(4, 9), None),
        ];
        for (a, b, expected) in cases {
            assert_eq!((a.agree(b), b.agree(a)), (expected, expected), "{a} and {b}");
        }
        assert_eq!(ProtocolRange::upto(3).to_string(), "3");
        assert_eq!(range(1, 2).to_string(), "1 to 2");
    }

    #[tokio::test]
    async fn both_sides_learn_what_was_agreed() {
        let side = |now| (ProtocolRange { min: 1, max: 2 }, Fixed(at(now), at(0)), peer(100));
        let (dialled, accepted) = exchange(side(10), side(20)).await;
        assert_eq!(
            dialled.unwrap(),
            Negotiated { protocol: 2, build: "old".to_owned(), time: at(20), link: None }
        );
        assert_eq!(
            accepted.unwrap(),
            Negotiated { protocol: 2, build: "new".to_owned(), time: at(10), link: None }
        );
    }

    #[tokio::test]
    async fn no_common_version_is_the_same_clear_line_on_both_sides() {
        let side = |min, max| (ProtocolRange { min, max }, Fixed(at(10), at(0)), peer(100));
        let (dialled, accepted) = exchange(side(3, 4), side(1, 2)).await;
        assert_eq!(
            dialled.unwrap_err().to_string(),
            "them speaks protocol 1 to 2, this build speaks 3 to 4: upgrade the older one first"
        );
        assert_eq!(
            accepted.unwrap_err().to_string(),
            "us speaks protocol 3 to 4, this build speaks 1 to 2: upgrade the older one first"
        );
    }

    #[tokio::test]
    async fn an_expired_dialler_learns_that_it_is_expired() {
        let dialler = (ProtocolRange::default(), Fixed(at(10), at(0)), peer(100));
        let acceptor = (ProtocolRange::default(), Fixed(at(500), at(500)), peer(1000));
        let (dialled, accepted) = exchange(dialler, acceptor).await;
        let dialled = dialled.unwrap_err();
        assert!(matches!(dialled, TransportError::Refused { code: RefusalCode::Expired, .. }), "{dialled}");
        assert!(matches!(accepted, Err(TransportError::Expired { .. })));
    }

    #[tokio::test]
    async fn an_expired_acceptor_is_refused_by_the_dialler() {
        let dialler = (ProtocolRange::default(), Fixed(at(500), at(500)), peer(1000));
        let acceptor = (ProtocolRange::default(), Fixed(at(10), at(0)), peer(100));
        let (dialled, _) = exchange(dialler, acceptor).await;
        assert!(matches!(dialled, Err(TransportError::Expired { .. })));
    }

    #[tokio::test]
    async fn a_time_beyond_all_reason_does_no_harm() {
        let hello = Hello {
            protocols: ProtocolRange::default(),
            build: String::new(),
            time: u64::MAX,
            link: LinkKind::Unmetered,
        };
        assert_eq!(hello.time(), at(LAST));
    }
}
