//! Writes tables of nftables over netlink, each in one transaction; the program `nft` is not needed.

use std::io;
use std::os::fd::OwnedFd;

use ipnet::IpNet;
use rustix::net::{RecvFlags, SendFlags};
use sampan_util::bounded;

use crate::Family;
use crate::packet::octets;
use crate::system::{self, Netlink};

// Numbers of <linux/netlink.h> and <linux/netfilter/nf_tables.h>.
pub(crate) const REQUEST: u16 = 1;
pub(crate) const ACK: u16 = 4;
pub(crate) const CREATE: u16 = 0x400;
pub(crate) const DUMP: u16 = 0x300;
const APPEND: u16 = 0x800;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const NFTABLES: u16 = 10;
const NEW_TABLE: u16 = NFTABLES << 8;
const GET_TABLE: u16 = (NFTABLES << 8) | 1;
pub(crate) const DELETE_TABLE: u16 = (NFTABLES << 8) | 2;
const NEW_CHAIN: u16 = (NFTABLES << 8) | 3;
const GET_CHAIN: u16 = (NFTABLES << 8) | 4;
const NEW_RULE: u16 = (NFTABLES << 8) | 6;
pub(crate) const NEW_SET: u16 = (NFTABLES << 8) | 9;
pub(crate) const NEW_ELEMENTS: u16 = (NFTABLES << 8) | 12;
pub(crate) const DELETE_ELEMENTS: u16 = (NFTABLES << 8) | 14;
const OWNED: u32 = 2;
pub(crate) const MAP: u32 = 8;
pub(crate) const NETWORK_HEADER: u32 = 1;
pub(crate) const TRANSPORT_HEADER: u32 = 2;
pub(crate) const OUT_INDEX: u32 = 5;
pub(crate) const IN_NAME: u32 = 6;
pub(crate) const OUT_NAME: u32 = 7;
pub(crate) const META_PROTOCOL: u32 = 16;
pub(crate) const EQUAL: u32 = 0;
pub(crate) const UNEQUAL: u32 = 1;
pub(crate) const LESS: u32 = 2;
pub(crate) const AT_MOST: u32 = 3;
pub(crate) const DROP: u32 = 0;
pub(crate) const ACCEPT: u32 = 1;
pub(crate) const IPV4: u8 = 2;
const INPUT: u32 = 1;
const FORWARD: u32 = 2;
const NESTED: u16 = 0x8000;
const ERROR: u16 = 2;
/// The length in bytes of the netlink header that each message begins with.
pub(crate) const HEADER: usize = 16;
/// A request must fit into its socket's buffer. From this length in bytes on, the default size may not do.
const LARGE_REQUEST: usize = 64 << 10;
/// The number by which `nft` knows ports as a type of field.
pub(crate) const PORT_TYPE: u32 = 13;
/// The beginning of the names of all tables that this program creates.
const TABLE_PREFIX: &str = "sampan-";

/// A list of expressions.
pub(crate) type Rule = Vec<Vec<u8>>;

/// How long a table lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// Until the socket that created it is closed. No other socket can change or delete it. Needs Linux 5.13.
    Socket,
    /// Until any program deletes it.
    Unlimited,
}

impl Family {
    /// The kernel's number for the family.
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::V4 => IPV4,
            Self::V6 => 10,
        }
    }

    /// The offset of the source address in a packet, and its length in bytes; the destination follows it.
    pub(crate) fn source_field(self) -> (u32, u32) {
        match self {
            Self::V4 => (12, 4),
            Self::V6 => (8, 16),
        }
    }
}

/// A chain of rules, and the hook at which the kernel runs it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chain {
    pub(crate) name: &'static str,
    /// The type of the chain: `filter` or `nat`.
    pub(crate) kind: &'static str,
    pub(crate) hook: u32,
    pub(crate) priority: i32,
}

/// A netlink message without its sequence number.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) kind: u16,
    pub(crate) flags: u16,
    pub(crate) family: u8,
    /// The resource ID: the subsystem that a batch is for; 0 in other messages.
    pub(crate) about: u16,
    pub(crate) body: Vec<u8>,
}

impl Message {
    /// A message that changes a table or a part of it.
    pub(crate) fn of_table(family: Family, kind: u16, flags: u16, body: Vec<u8>) -> Self {
        Self { kind, flags: REQUEST | ACK | flags, family: family.number(), about: 0, body }
    }

    fn of_batch(kind: u16) -> Self {
        Self { kind, flags: REQUEST, family: 0, about: NFTABLES, body: Vec::new() }
    }

    /// The message's bytes in the kernel's format.
    pub(crate) fn encode(&self, sequence: u32) -> Vec<u8> {
        encode(
            self.kind,
            self.flags,
            sequence,
            &[&[self.family, 0][..], &self.about.to_be_bytes(), &self.body].concat(),
        )
    }
}

/// A netlink message: its header, then `body`.
pub(crate) fn encode(kind: u16, flags: u16, sequence: u32, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADER + body.len()).unwrap_or(u32::MAX);
    [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &sequence.to_ne_bytes(),
        &[0; 4],
        body,
    ]
    .concat()
}

/// The message that creates an empty table.
pub(crate) fn creation(family: Family, name: &str, lifetime: Lifetime) -> Message {
    let flags = if lifetime == Lifetime::Socket { number(2, OWNED) } else { Vec::new() };
    Message::of_table(family, NEW_TABLE, CREATE, [text(1, name), flags].concat())
}

/// The messages that remove a table, whether or not it exists.
pub(crate) fn removal(family: Family, name: &str) -> Vec<Message> {
    // Removing a missing table would fail, so the table is created first if it is missing.
    vec![
        creation(family, name, Lifetime::Unlimited),
        Message::of_table(family, DELETE_TABLE, 0, text(1, name)),
    ]
}

/// The messages that create a table with its chains and their rules, and replace a table of the same name. Each rule
/// is a list of expressions.
pub(crate) fn table(family: Family, name: &str, chains: &[(Chain, Vec<Vec<Vec<u8>>>)]) -> Vec<Message> {
    let mut messages = removal(family, name);
    messages.push(creation(family, name, Lifetime::Unlimited));
    for (chain, rules) in chains {
        messages.push(chain.creation(family, name));
        messages.extend(rules.iter().map(|rule| chain.rule(family, name, rule)));
    }
    messages
}

impl Chain {
    /// The message that creates the chain in a table.
    pub(crate) fn creation(&self, family: Family, table: &str) -> Message {
        let hook = nested(4, &[number(1, self.hook), attribute(2, &self.priority.to_be_bytes())]);
        Message::of_table(
            family,
            NEW_CHAIN,
            CREATE,
            [text(1, table), text(3, self.name), hook, text(7, self.kind)].concat(),
        )
    }

    /// The message that appends a rule, a list of expressions.
    pub(crate) fn rule(&self, family: Family, table: &str, rule: &[Vec<u8>]) -> Message {
        Message::of_table(
            family,
            NEW_RULE,
            CREATE | APPEND,
            [text(1, table), text(2, self.name), nested(4, rule)].concat(),
        )
    }
}

/// Encodes messages as one transaction.
pub(crate) fn batch(messages: &[Message]) -> Vec<u8> {
    let (begin, end) = (Message::of_batch(BATCH_BEGIN), Message::of_batch(BATCH_END));
    let all = [&begin].into_iter().chain(messages).chain([&end]);
    (0_u32..).zip(all).flat_map(|(sequence, message)| message.encode(sequence)).collect()
}

/// Sends messages to the kernel as one transaction: it applies all of them or none.
///
/// # Errors
/// The first error that the kernel reports.
pub(crate) fn commit(messages: &[Message]) -> io::Result<()> {
    exchange(&open()?, &batch(messages)).map(drop)
}

/// Opens a netlink socket to netfilter.
pub(crate) fn open() -> io::Result<OwnedFd> {
    system::netlink(Netlink::Netfilter)
}

/// Sends a request over a netlink socket. Returns the responses, or the first error among them.
pub(crate) fn exchange(socket: &OwnedFd, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut answers = Vec::new();
    exchange_in_parts(socket, request, |part| answers.extend_from_slice(part))?;
    Ok(answers)
}

/// Like [`exchange`], but passes the responses on as they are read. Each part has whole messages.
pub(crate) fn exchange_in_parts(
    socket: &OwnedFd,
    request: &[u8],
    mut take: impl FnMut(&[u8]),
) -> io::Result<()> {
    if request.len() > LARGE_REQUEST {
        system::make_room_to_send(socket, request.len())?;
    }
    rustix::net::send(socket, request, SendFlags::empty())?;
    // The kernel has processed all messages when `send` returns, so all its responses can be read at once.
    let mut buffer = [0; 8192];
    let mut outcome = Ok(());
    loop {
        match rustix::net::recv(socket, &mut buffer[..], RecvFlags::DONTWAIT) {
            Ok((count, _)) => {
                let part = buffer.get(..count).unwrap_or_default();
                outcome = outcome.and_then(|()| check(part));
                take(part);
            }
            Err(rustix::io::Errno::AGAIN) => return outcome,
            Err(error) => return Err(error.into()),
        }
    }
}

/// The types and bodies of the messages in a buffer.
pub(crate) fn messages(mut all: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let (header, _) = all.split_first_chunk::<HEADER>()?;
        let [a, b, c, d, e, f, ..] = *header;
        let length = usize::try_from(u32::from_ne_bytes([a, b, c, d])).unwrap_or(usize::MAX).max(HEADER);
        let body = all.get(HEADER..length.min(all.len())).unwrap_or_default();
        all = all.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([e, f]), body))
    })
}

/// Returns the first error among the kernel's responses.
pub(crate) fn check(answers: &[u8]) -> io::Result<()> {
    for (kind, body) in messages(answers) {
        if kind == ERROR
            && let Some((code, _)) = body.split_first_chunk::<4>()
            && i32::from_ne_bytes(*code) != 0
        {
            return Err(io::Error::from_raw_os_error(-i32::from_ne_bytes(*code)));
        }
    }
    Ok(())
}

pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    let mut attribute = length.to_ne_bytes().to_vec();
    attribute.extend(kind.to_ne_bytes());
    attribute.extend(value);
    attribute.resize(attribute.len().next_multiple_of(4), 0);
    attribute
}

/// The types and values of a message's attributes.
pub(crate) fn attributes(mut all: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let ([a, b, c, d], _) = all.split_first_chunk::<4>()?;
        let length = usize::from(u16::from_ne_bytes([*a, *b])).max(4);
        let value = all.get(4..length.min(all.len())).unwrap_or_default();
        all = all.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([*c, *d]) & !NESTED, value))
    })
}

pub(crate) fn nested(kind: u16, parts: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &parts.concat())
}

pub(crate) fn text(kind: u16, text: &str) -> Vec<u8> {
    attribute(kind, &[text.as_bytes(), &[0]].concat())
}

pub(crate) fn number(kind: u16, number: u32) -> Vec<u8> {
    attribute(kind, &number.to_be_bytes())
}

/// A value to compare with a register or to load into it; its bytes are in the register's order.
pub(crate) fn value(kind: u16, bytes: &[u8]) -> Vec<u8> {
    nested(kind, &[attribute(1, bytes)])
}

/// One expression of a rule.
pub(crate) fn expression(name: &str, parts: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[text(1, name), nested(2, parts)])
}

/// Loads bytes of a packet's header into a register.
pub(crate) fn load(register: u32, header: u32, offset: u32, length: u32) -> Vec<u8> {
    expression("payload", &[number(1, register), number(2, header), number(3, offset), number(4, length)])
}

/// Loads a fact about a packet into register 1.
pub(crate) fn meta(key: u32) -> Vec<u8> {
    expression("meta", &[number(2, key), number(1, 1)])
}

/// Keeps only these bits in register 1.
pub(crate) fn mask(bits: &[u8]) -> Vec<u8> {
    let (length, zeros) = (u32::try_from(bits.len()).unwrap_or_default(), vec![0; bits.len()]);
    expression("bitwise", &[number(1, 1), number(2, 1), number(3, length), value(4, bits), value(5, &zeros)])
}

/// Compares the beginning of register 1 with these bytes.
pub(crate) fn compare(operator: u32, bytes: &[u8]) -> Vec<u8> {
    expression("cmp", &[number(1, 1), number(2, operator), value(3, bytes)])
}

/// Matches the packets of a protocol.
pub(crate) fn protocol(protocol: u8) -> Rule {
    vec![meta(META_PROTOCOL), compare(EQUAL, &[protocol])]
}

/// Matches the TCP segments that open (or do not open) a connection.
pub(crate) fn is_syn(wanted: bool) -> Rule {
    const FLAGS: u32 = 13;
    const SYN: u8 = 0x02;
    const ACK: u8 = 0x10;
    vec![
        load(1, TRANSPORT_HEADER, FLAGS, 1),
        mask(&[SYN | ACK]),
        compare(if wanted { EQUAL } else { UNEQUAL }, &[SYN]),
    ]
}

/// Matches the packets of connections whose destination was (or was not) translated.
pub(crate) fn is_translated(wanted: bool) -> Rule {
    const STATUS: u32 = 2;
    const DESTINATION_NAT: u32 = 0x20;
    vec![
        expression("ct", &[number(2, STATUS), number(1, 1)]),
        mask(&DESTINATION_NAT.to_ne_bytes()),
        compare(if wanted { UNEQUAL } else { EQUAL }, &[0; 4]),
    ]
}

/// Ends a chain with [`ACCEPT`] or [`DROP`].
pub(crate) fn verdict(code: u32) -> Vec<u8> {
    expression("immediate", &[number(1, 0), nested(2, &[nested(2, &[number(1, code)])])])
}

/// Matches packets whose address at this offset of the network header is (or is not) in a range.
pub(crate) fn within(offset: u32, range: IpNet, wanted: bool) -> Vec<Vec<u8>> {
    within_header(NETWORK_HEADER, offset, range, wanted)
}

/// The same for any header.
pub(crate) fn within_header(header: u32, offset: u32, range: IpNet, wanted: bool) -> Vec<Vec<u8>> {
    let (_, length) = Family::of(range.addr()).source_field();
    vec![
        load(1, header, offset, length),
        mask(&octets(range.netmask())),
        compare(if wanted { EQUAL } else { UNEQUAL }, &octets(range.network())),
    ]
}

/// Lists the tables or the chains of all families.
fn dump(socket: &OwnedFd, kind: u16) -> io::Result<Vec<u8>> {
    exchange(
        socket,
        &Message { kind, flags: REQUEST | DUMP, family: 0, about: 0, body: Vec::new() }.encode(0),
    )
}

/// The name of the table that a listed table or chain is or belongs to, if this program has created it.
fn own_table(object: &[u8]) -> Option<&str> {
    let (_, name) = attributes(object.get(4..)?).find(|(kind, _)| *kind == 1)?;
    std::str::from_utf8(name.strip_suffix(&[0])?).ok().filter(|name| name.starts_with(TABLE_PREFIX))
}

/// The tables that any run of this program has created; none if the kernel does not list tables.
pub(crate) fn own_tables() -> Vec<(Family, String)> {
    let tables = open().and_then(|socket| dump(&socket, GET_TABLE)).unwrap_or_default();
    let read = |table: &[u8]| {
        let family =
            [Family::V4, Family::V6].into_iter().find(|family| table.first() == Some(&family.number()))?;
        Some((family, own_table(table)?.to_owned()))
    };
    messages(&tables).filter(|(kind, _)| *kind == NEW_TABLE).filter_map(|(_, table)| read(table)).collect()
}

/// Whether a table of this program exists.
pub(crate) fn has_table(family: Family, name: &str) -> bool {
    own_tables().iter().any(|(of, table)| *of == family && table == name)
}

/// Whether other programs' rules of nftables or iptables look at incoming or forwarded packets.
pub(crate) fn has_firewall(socket: &OwnedFd) -> io::Result<bool> {
    let chains = dump(socket, GET_CHAIN)?;
    let foreign = messages(&chains).filter(|(_, chain)| own_table(chain).is_none());
    let fields = foreign.flat_map(|(_, chain)| attributes(chain.get(4..).unwrap_or_default()));
    let mut hooks = fields.filter(|(kind, _)| *kind == 4).flat_map(|(_, hook)| attributes(hook));
    let legacy = bounded::read_small_string("/proc/net/ip_tables_names").unwrap_or_default();
    Ok(hooks.any(|(kind, hook)| kind == 1 && (hook == INPUT.to_be_bytes() || hook == FORWARD.to_be_bytes()))
        || legacy.contains("filter"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_kernels_layout() {
        assert_eq!(number(3, 1), [8_u16.to_ne_bytes(), 3_u16.to_ne_bytes(), [0, 0], [0, 1]].concat());
        assert_eq!(text(1, "ab").len(), 8, "padded");
        let chain = Chain { name: "out", kind: "nat", hook: 4, priority: -7 };
        let batch = batch(&table(Family::V4, "t", &[(chain, vec![vec![expression("masq", &[])]])]));
        let kinds: Vec<u16> = messages(&batch).map(|(kind, _)| kind).collect();
        assert_eq!(kinds, [BATCH_BEGIN, NEW_TABLE, DELETE_TABLE, NEW_TABLE, NEW_CHAIN, NEW_RULE, BATCH_END]);
        let (_, made) = messages(&batch).nth(4).unwrap();
        let kinds: Vec<u16> = attributes(&made[4..]).map(|(kind, _)| kind).collect();
        assert_eq!(kinds, [1, 3, 4, 7]);
    }

    #[test]
    fn a_refusal_is_found_behind_consents() {
        let answer = |code: i32| {
            let body = [&[0; 12][..], &[0; 4]].concat();
            let mut answer = Message { kind: ERROR, flags: 0, family: 0, about: 0, body }.encode(0);
            answer[HEADER..HEADER + 4].copy_from_slice(&code.to_ne_bytes());
            answer
        };
        assert!(check(&[answer(0), answer(0)].concat()).is_ok());
        let refused = check(&[answer(0), answer(-1), answer(0)].concat()).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
    }
}
