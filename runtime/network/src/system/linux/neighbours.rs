//! Tells the machines of the local network that this one has an address now: by ARP for IPv4, by NDP for IPv6.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, sendto, socket};

const ICMPV6: u8 = 58;

/// Sends one announcement. Neighbours that have another hardware address in their caches replace it.
pub(crate) fn announce(interface: &str, address: IpAddr) -> io::Result<()> {
    let found = nix::ifaddrs::getifaddrs()?.find_map(|one| {
        (one.interface_name == interface).then(|| one.address?.as_link_addr().copied()).flatten()
    });
    let link: LinkAddr = found.ok_or(io::ErrorKind::NotFound)?;
    let hardware = link.addr().ok_or(io::ErrorKind::Unsupported)?;
    let frame = match address {
        IpAddr::V4(address) => arp(hardware, address),
        IpAddr::V6(address) => ndp(hardware, address),
    };
    let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
    sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::empty())?;
    Ok(())
}

/// An Ethernet frame with an ARP announcement (RFC 5227): a broadcast request for the machine's own address.
fn arp(hardware: [u8; 6], address: Ipv4Addr) -> Vec<u8> {
    // The frame's type is ARP; then: Ethernet, IPv4, the lengths of both kinds of addresses, and "request".
    let request = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
    [&[0xff; 6][..], &hardware, &request, &hardware, &address.octets(), &[0; 6], &address.octets()].concat()
}

/// An Ethernet frame with an unsolicited neighbour advertisement to all nodes (RFC 4861, 7.2.6).
fn ndp(hardware: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    const LENGTH: u8 = 32;
    let ends = [address.octets(), Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets()].concat();
    // Type and code, the checksum, the flag "override", the target, and the option with its hardware address.
    let message = |sum: [u8; 2]| {
        [&[136, 0][..], &sum, &[0x20, 0, 0, 0], &address.octets(), &[2, 1], &hardware].concat()
    };
    let sum = checksum(&[ends.as_slice(), &[0, LENGTH, 0, ICMPV6], &message([0; 2])].concat());
    // The frame's type is IPv6; receivers require the hop limit 255.
    let header = [0x86, 0xdd, 0x60, 0, 0, 0, 0, LENGTH, ICMPV6, 255];
    [&[0x33, 0x33, 0, 0, 0, 1][..], &hardware, &header, &ends, &message(sum.to_be_bytes())].concat()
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
        let frame = arp([2, 0, 0, 0, 0, 9], Ipv4Addr::new(192, 0, 2, 7));
        assert_eq!(frame[..14], [255, 255, 255, 255, 255, 255, 2, 0, 0, 0, 0, 9, 8, 6]);
        assert_eq!(frame[22..32], [2, 0, 0, 0, 0, 9, 192, 0, 2, 7], "who has it");
        assert_eq!(frame[38..], [192, 0, 2, 7]);
    }

    #[test]
    fn an_advertisement_is_a_complete_packet_with_a_valid_checksum() {
        let frame = ndp([2, 0, 0, 0, 0, 9], "2001:db8::7".parse().unwrap());
        assert_eq!(crate::packet::complete(&frame[14..]).unwrap().to.to_string(), "ff02::1");
        assert_eq!(checksum(&[&frame[22..], &[0, 32, 0, ICMPV6]].concat()), 0);
    }
}
