//! Reads the header of an IPv4 or IPv6 packet. Pure.

use std::net::IpAddr;

/// The fields of a header that the overlay network and the policies need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header<'a> {
    /// The source address.
    pub(crate) from: IpAddr,
    /// The destination address.
    pub(crate) to: IpAddr,
    /// The number of the protocol, or of the extension header, that follows.
    pub(crate) protocol: u8,
    /// The bytes after the header.
    pub(crate) payload: &'a [u8],
    /// The packet's length in bytes, as the header states it.
    length: usize,
}

/// The header at the beginning of a packet; `None` if there is none.
pub(crate) fn header(packet: &[u8]) -> Option<Header<'_>> {
    let first = *packet.first()?;
    match first >> 4 {
        4 if first & 15 >= 5 => Some(Header {
            from: field::<4>(packet, 12)?.into(),
            to: field::<4>(packet, 16)?.into(),
            protocol: *packet.get(9)?,
            payload: packet.get(usize::from(first & 15) * 4..)?,
            length: u16::from_be_bytes(field(packet, 2)?).into(),
        }),
        6 => Some(Header {
            from: field::<16>(packet, 8)?.into(),
            to: field::<16>(packet, 24)?.into(),
            protocol: *packet.get(6)?,
            payload: packet.get(40..)?,
            length: 40 + usize::from(u16::from_be_bytes(field(packet, 4)?)),
        }),
        _ => None,
    }
}

/// The same, but `None` unless the packet is complete.
pub(crate) fn complete(packet: &[u8]) -> Option<Header<'_>> {
    header(packet).filter(|header| header.length == packet.len())
}

/// The bytes at an offset.
pub(crate) fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// An address as it stands in a packet.
pub(crate) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A packet of a protocol to port 80.
    pub(crate) fn packet(from: &str, to: &str, protocol: u8) -> Vec<u8> {
        let head = if from.contains(':') {
            vec![0x60, 0, 0, 0, 0, 4, protocol, 64]
        } else {
            vec![0x45, 0, 0, 24, 0, 0, 0, 0, 64, protocol, 0, 0]
        };
        [head, octets(from.parse().unwrap()), octets(to.parse().unwrap()), vec![9, 9, 0, 80]].concat()
    }

    #[test]
    fn only_whole_packets_are_complete() {
        for (from, to) in [("10.42.0.2", "10.42.1.3"), ("fd42::2", "fd42:0:0:1::3")] {
            let mut good = packet(from, to, 6);
            let found = complete(&good).unwrap();
            assert_eq!((found.from.to_string(), found.to.to_string()), (from.into(), to.into()));
            assert!((0..good.len()).all(|length| complete(&good[..length]).is_none()));
            good[0] = 0x42;
            assert_eq!(complete(&good), None, "a header shorter than there is");
        }
    }
}
