//! Removes UDP flows from the kernel's connection tracking. A flow keeps the translation of its first datagram as long
//! as its client sends, even if that endpoint is gone.

use std::io;
use std::net::{IpAddr, SocketAddr};

use crate::Family;
use crate::netfilter::{self, ACK, DUMP, Message, REQUEST, attributes, nested};
use crate::packet::field;
use crate::service::Protocol;

// Numbers of <linux/netfilter/nfnetlink_conntrack.h>.
const GET: u16 = (1 << 8) | 1;
const DELETE: u16 = (1 << 8) | 2;
const ALL_FAMILIES: u8 = 0;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
// Within a tuple, each field of the destination follows that of the source.
const SOURCE: u16 = 0;
const DESTINATION: u16 = 1;

/// Removes the flows for which `is_stale` returns true. It gets the address that the client uses, and the one that replies.
pub(super) fn forget(is_stale: impl Fn(SocketAddr, SocketAddr) -> bool) -> io::Result<()> {
    let socket = netfilter::open()?;
    let request = |kind, flags, family, body| {
        Message { kind, flags: REQUEST | flags, family, about: 0, body }.encode(0)
    };
    // The whole list may have tens of megabytes, so only the stale flows of each part are kept.
    let mut deletions = Vec::new();
    netfilter::exchange_in_parts(&socket, &request(GET, DUMP, ALL_FAMILIES, Vec::new()), |part| {
        for (_, flow) in netfilter::messages(part) {
            let [original, reply] = [ORIGINAL, REPLY].map(|kind| find(flow.get(4..)?, kind));
            if let Some((original, reply)) = original.zip(reply)
                && let Some((address, endpoint)) = end(original, DESTINATION).zip(end(reply, SOURCE))
                && is_stale(address, endpoint)
            {
                let family = Family::of(address.ip()).number();
                deletions.push(request(DELETE, ACK, family, nested(ORIGINAL, &[original.to_vec()])));
            }
        }
    })?;
    for deletion in deletions {
        // The flow may have expired since.
        drop(netfilter::exchange(&socket, &deletion));
    }
    Ok(())
}

/// One end of a tuple; `None` unless its protocol is UDP.
fn end(tuple: &[u8], which: u16) -> Option<SocketAddr> {
    let (addresses, transport) = (find(tuple, 1)?, find(tuple, 2)?);
    let address: IpAddr = match find(addresses, 1 + which) {
        Some(ipv4) => field::<4>(ipv4, 0)?.into(),
        None => field::<16>(find(addresses, 3 + which)?, 0)?.into(),
    };
    let port = u16::from_be_bytes(field(find(transport, 2 + which)?, 0)?);
    (find(transport, 1)? == [Protocol::Udp.number()]).then_some(SocketAddr::new(address, port))
}

fn find(all: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(all).find_map(|(kind, value)| (kind == wanted).then_some(value))
}
