//! Tells the machines of the local network that this one has an address now, or asks whether one of them has it: by ARP
//! for IPv4, by NDP for IPv6.

use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use nix::sys::socket::{LinkAddr, MsgFlags, sendto};
use socket2::{Domain, Protocol, Socket, Type};

const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The types of Ethernet frames.
const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
/// How many probes are sent for an address, since one may be lost.
const PROBES: usize = 3;
/// How long each waits for a response.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// Sends one announcement. Neighbours that have another hardware address in their caches replace it.
pub(crate) fn announce(interface: &str, address: IpAddr) -> io::Result<()> {
    let (link, hardware) = link_of(interface)?;
    let frame = match address {
        IpAddr::V4(address) => arp(hardware, address, address),
        IpAddr::V6(address) => advertisement(hardware, address),
    };
    let socket = Socket::new(Domain::PACKET, Type::RAW, None)?;
    sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::empty())?;
    Ok(())
}

/// Probes for an address (RFC 5227, RFC 4862). The probes have no source address, so they change no cache.
pub(crate) fn is_address_in_use(interface: &str, address: IpAddr) -> io::Result<bool> {
    let (link, hardware) = link_of(interface)?;
    let (frame_type, probe) = match address {
        IpAddr::V4(address) => (ARP, arp(hardware, Ipv4Addr::UNSPECIFIED, address)),
        IpAddr::V6(address) => (IPV6, solicitation(hardware, address)),
    };
    // Another interface of this machine may be in the same network, and respond too.
    let own: Vec<[u8; 6]> =
        nix::ifaddrs::getifaddrs()?.filter_map(|one| one.address?.as_link_addr()?.addr()).collect();
    let protocol = Protocol::from(i32::from(frame_type.to_be()));
    let mut socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol))?;
    socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
    let mut frame = [0; 128];
    for _ in 0..PROBES {
        sendto(socket.as_raw_fd(), &probe, &link, MsgFlags::empty())?;
        let sent = Instant::now();
        while sent.elapsed() < PROBE_TIMEOUT
            && let Ok(length) = socket.read(&mut frame)
        {
            let owner = frame.get(..length).and_then(|frame| owner(frame, address));
            if owner.is_some_and(|owner| !own.contains(&owner)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// An interface as the destination of frames, and its hardware address.
fn link_of(interface: &str) -> io::Result<(LinkAddr, [u8; 6])> {
    let found = nix::ifaddrs::getifaddrs()?.find_map(|one| {
        (one.interface_name == interface).then(|| one.address?.as_link_addr().copied()).flatten()
    });
    let link: LinkAddr = found.ok_or(io::ErrorKind::NotFound)?;
    Ok((link, link.addr().ok_or(io::ErrorKind::Unsupported)?))
}

/// The hardware address of a frame's sender, if the frame says that the sender has `address`.
fn owner(frame: &[u8], address: IpAddr) -> Option<[u8; 6]> {
    let has = |offset: usize, bytes: &[u8]| frame.get(offset..).is_some_and(|rest| rest.starts_with(bytes));
    let is_owner = match address {
        IpAddr::V4(address) => has(12, &ARP.to_be_bytes()) && has(28, &address.octets()),
        IpAddr::V6(address) => {
            has(12, &IPV6.to_be_bytes())
                && has(20, &[ICMPV6])
                && has(54, &[ADVERTISEMENT])
                && has(62, &address.octets())
        }
    };
    if !is_owner {
        return None;
    }
    frame.get(6..)?.first_chunk().copied()
}

/// An Ethernet frame with a broadcast ARP request. One for the sender's own address is an announcement (RFC 5227).
fn arp(hardware: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    // The frame's type is ARP; then: Ethernet, IPv4, the lengths of both kinds of addresses, and "request".
    let request = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
    [&[0xff; 6][..], &hardware, &request, &hardware, &sender.octets(), &[0; 6], &target.octets()].concat()
}

/// An Ethernet frame with an unsolicited neighbour advertisement to all nodes (RFC 4861, 7.2.6).
fn advertisement(hardware: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    // The flag "override", the target, and the option with its hardware address.
    let body = [&[0x20, 0, 0, 0][..], &address.octets(), &[2, 1], &hardware].concat();
    ndp(hardware, address, Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), ADVERTISEMENT, &body)
}

/// An Ethernet frame with a neighbour solicitation for duplicate address detection, to the address's solicited-node group.
fn solicitation(hardware: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    let [.., high, low] = address.segments();
    let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low);
    ndp(hardware, Ipv6Addr::UNSPECIFIED, group, SOLICITATION, &[&[0; 4][..], &address.octets()].concat())
}

/// An Ethernet frame with an NDP message to a multicast group. `body` follows the message's checksum.
fn ndp(hardware: [u8; 6], source: Ipv6Addr, group: Ipv6Addr, kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u8::try_from(4 + body.len()).unwrap_or(u8::MAX);
    let ends = [source.octets(), group.octets()].concat();
    let message = |sum: [u8; 2]| [&[kind, 0][..], &sum, body].concat();
    let sum = checksum(&[ends.as_slice(), &[0, length, 0, ICMPV6], &message([0; 2])].concat());
    // The frame's type is IPv6; receivers require the hop limit 255.
    let header = [0x86, 0xdd, 0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    let [.., a, b, c, d] = group.octets();
    [&[0x33, 0x33, a, b, c, d][..], &hardware, &header, &ends, &message(sum.to_be_bytes())].concat()
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    !bytes.as_chunks().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_told_in_a_frame_of_arp() {
        let address = Ipv4Addr::new(192, 0, 2, 7);
        let frame = arp([2, 0, 0, 0, 0, 9], address, address);
        assert_eq!(frame[..14], [255, 255, 255, 255, 255, 255, 2, 0, 0, 0, 0, 9, 8, 6]);
        assert_eq!(frame[22..32], [2, 0, 0, 0, 0, 9, 192, 0, 2, 7], "who has it");
        assert_eq!(frame[38..], [192, 0, 2, 7]);
    }

    #[test]
    fn an_advertisement_is_a_complete_packet_with_a_valid_checksum() {
        let frame = advertisement([2, 0, 0, 0, 0, 9], "2001:db8::7".parse().unwrap());
        assert_eq!(crate::packet::complete(&frame[14..]).unwrap().to.to_string(), "ff02::1");
        assert_eq!(checksum(&[&frame[22..], &[0, 32, 0, ICMPV6]].concat()), 0);
    }

    #[test]
    fn an_announcement_names_the_owner_of_an_address_and_a_probe_does_not() {
        let (hardware, ipv4) = ([2, 0, 0, 0, 0, 9], Ipv4Addr::new(192, 0, 2, 7));
        let ipv6: Ipv6Addr = "2001:db8::12:3456".parse().unwrap();
        assert_eq!(owner(&arp(hardware, ipv4, ipv4), ipv4.into()), Some(hardware));
        assert_eq!(owner(&arp(hardware, Ipv4Addr::UNSPECIFIED, ipv4), ipv4.into()), None);
        assert_eq!(owner(&advertisement(hardware, ipv6), ipv6.into()), Some(hardware));
        let probe = solicitation(hardware, ipv6);
        assert_eq!(owner(&probe, ipv6.into()), None);
        assert_eq!(crate::packet::complete(&probe[14..]).unwrap().to.to_string(), "ff02::1:ff12:3456");
    }
}
