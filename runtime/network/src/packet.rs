//! Reads from an IPv4 packet what the overlay network needs. Pure.

use std::net::Ipv4Addr;

/// The length in bytes of an IPv4 header without options.
const HEADER: usize = 20;

/// The source and the destination of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ends {
    /// The source address.
    pub(super) from: Ipv4Addr,
    /// The destination address.
    pub(super) to: Ipv4Addr,
}

/// The source and the destination of a packet; `None` if it is not a complete IPv4 packet.
pub(super) fn ends(packet: &[u8]) -> Option<Ends> {
    let header = packet.first_chunk::<HEADER>()?;
    let [first, _, l0, l1, _, _, _, _, _, _, _, _, s0, s1, s2, s3, d0, d1, d2, d3] = *header;
    let length = usize::from(u16::from_be_bytes([l0, l1]));
    let whole = first >> 4 == 4 && first & 15 >= 5 && length == packet.len();
    whole.then(|| Ends { from: Ipv4Addr::new(s0, s1, s2, s3), to: Ipv4Addr::new(d0, d1, d2, d3) })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn packet(from: &str, to: &str, payload: usize) -> Vec<u8> {
        let mut packet = vec![0; HEADER + payload];
        packet[0] = 0x45;
        let length = u16::try_from(packet.len()).unwrap();
        packet[2..4].copy_from_slice(&length.to_be_bytes());
        packet[12..16].copy_from_slice(&from.parse::<Ipv4Addr>().unwrap().octets());
        packet[16..20].copy_from_slice(&to.parse::<Ipv4Addr>().unwrap().octets());
        packet
    }

    #[test]
    fn ends_are_read_of_whole_packets_only() {
        let good = packet("10.42.0.2", "10.42.1.3", 8);
        let found = ends(&good).unwrap();
        assert_eq!((found.from.to_string(), found.to.to_string()), ("10.42.0.2".into(), "10.42.1.3".into()));
        assert_eq!(ends(&good[..27]), None, "cut off");
        assert_eq!(ends(&[0x45]), None);
        assert_eq!(ends(&[]), None);
        let mut other = good.clone();
        other[0] = 0x60;
        assert_eq!(ends(&other), None, "IPv6");
        other[0] = 0x42;
        assert_eq!(ends(&other), None, "a header shorter than there is");
    }
}
