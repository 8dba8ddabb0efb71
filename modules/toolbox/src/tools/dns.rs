//! `nslookup`: asks the name server of `/etc/resolv.conf`, with the search domains there.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::process::{Failure, Outcome, Process, describe};
use crate::reactor;
use crate::stream::Stream;
use crate::sys::{self, Datagrams};

const A: u16 = 1;
const CNAME: u16 = 5;
const PTR: u16 = 12;
const TXT: u16 = 16;
const AAAA: u16 = 28;
const SRV: u16 = 33;
const TYPES: [(&str, u16); 6] =
    [("a", A), ("aaaa", AAAA), ("cname", CNAME), ("ptr", PTR), ("srv", SRV), ("txt", TXT)];
const NXDOMAIN: u16 = 3;
/// How many labels and pointers a name may have; pointers may form a circle.
const MAX_LABELS: usize = 256;

/// What the arguments ask for.
struct Lookup {
    name: String,
    server: Option<String>,
    port: u16,
    types: Vec<u16>,
    timeout: Option<Duration>,
}

impl Lookup {
    fn read(arguments: &[String]) -> Option<Self> {
        let mut operands = arguments.iter().filter(|word| !word.starts_with('-')).cloned();
        let (name, server, timeout) = (operands.next()?, operands.next(), Some(Duration::from_secs(5)));
        let mut lookup = Self { name, server, port: 53, types: vec![A, AAAA], timeout };
        for option in arguments.iter().filter_map(|word| word.strip_prefix('-')) {
            match option.split_once('=')? {
                ("port", port) => lookup.port = port.parse().ok()?,
                ("timeout", time) => lookup.timeout = Some(crate::text::duration(time)?),
                ("type" | "t" | "q" | "query" | "querytype", wanted) => {
                    lookup.types = vec![TYPES.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted))?.1];
                }
                _ => return None,
            }
        }
        if let Ok(address) = lookup.name.parse() {
            (lookup.name, lookup.types) = (reverse(address), vec![PTR]);
        }
        Some(lookup)
    }

    /// The full names to try, in order.
    fn candidates(&self, settings: &str) -> Vec<String> {
        if let Some(full) = self.name.strip_suffix('.') {
            return vec![full.to_owned()];
        }
        let domains = values(settings, "search").map(|domain| domain.trim_end_matches('.'));
        let mut all: Vec<_> = domains.map(|domain| format!("{}.{domain}", self.name)).collect();
        let dots = values(settings, "options").find_map(|option| option.strip_prefix("ndots:")?.parse().ok());
        all.insert(
            if self.name.matches('.').count() < dots.unwrap_or(1) { all.len() } else { 0 },
            self.name.clone(),
        );
        all
    }

    /// The records of the first name that has any, or the reason why none has.
    async fn search(
        &self,
        server: SocketAddr,
        settings: &str,
    ) -> io::Result<Result<Vec<String>, &'static str>> {
        let mut why = "NXDOMAIN";
        for name in self.candidates(settings) {
            let mut found = Vec::new();
            for kind in &self.types {
                let message = reactor::within(self.timeout, ask(server, &query(&name, *kind)?)).await?;
                let (code, mut records) =
                    Reader { message: &message, at: 2 }.answer().ok_or(ErrorKind::InvalidData)?;
                records.retain(|record| !found.contains(record));
                found.extend(records);
                match code {
                    0 => why = "No answer",
                    NXDOMAIN => break,
                    _ => why = "SERVFAIL",
                }
            }
            if !found.is_empty() {
                return Ok(Ok(found));
            }
        }
        Ok(Err(why))
    }
}

fn values<'a>(settings: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    settings.lines().filter_map(move |line| line.strip_prefix(key)).flat_map(str::split_whitespace)
}

fn reverse(address: IpAddr) -> String {
    match address {
        IpAddr::V4(v4) => {
            v4.octets().iter().fold("in-addr.arpa.".to_owned(), |rest, byte| format!("{byte}.{rest}"))
        }
        IpAddr::V6(v6) => format!("{:032x}", v6.to_bits())
            .chars()
            .fold("ip6.arpa.".to_owned(), |rest, digit| format!("{digit}.{rest}")),
    }
}

fn query(name: &str, kind: u16) -> io::Result<Vec<u8>> {
    // The identifier, "recursion desired", and one question.
    let mut message = [sys::random() as u16, 0x100, 1, 0, 0, 0].map(u16::to_be_bytes).concat();
    for label in name.split('.') {
        if !(1..64).contains(&label.len()) {
            return Err(ErrorKind::InvalidInput.into());
        }
        message.push(label.len() as u8);
        message.extend(label.as_bytes());
    }
    message.push(0);
    message.extend([kind, 1].map(u16::to_be_bytes).concat());
    Ok(message)
}

/// Asks by UDP, and by TCP if the answer is truncated.
async fn ask(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = Datagrams::connect(server).await?;
    socket.send(query).await?;
    let answer = socket.receive().await?;
    if answer.get(..2) == query.get(..2) && answer.get(2).is_some_and(|flags| flags & 2 == 0) {
        return Ok(answer);
    }
    let stream = Stream::socket(sys::connect(server).await?);
    stream.write(&[&(query.len() as u16).to_be_bytes(), query].concat()).await?;
    let length = stream.read_exactly(2).await?.try_into().map_err(|_| ErrorKind::UnexpectedEof)?;
    stream.read_exactly(u16::from_be_bytes(length).into()).await
}

/// A position in a message. Its functions return `None` for a damaged message.
#[derive(Clone, Copy)]
struct Reader<'a> {
    message: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        self.at += count;
        self.message.get(self.at - count..self.at)
    }

    fn number(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes(self.bytes(2)?.try_into().ok()?))
    }

    fn text(&mut self) -> Option<String> {
        let length = *self.bytes(1)?.first()?;
        Some(self.bytes(length.into())?.escape_ascii().to_string())
    }

    fn name(&mut self) -> Option<String> {
        let (mut labels, mut end) = (Vec::new(), None);
        for _ in 0..MAX_LABELS {
            match self.message.get(self.at)? {
                0 => {
                    self.at = end.unwrap_or(self.at + 1);
                    return Some(labels.join("."));
                }
                0xc0.. => {
                    end.get_or_insert(self.at + 2);
                    self.at = usize::from(self.number()? & 0x3fff);
                }
                _ => labels.push(self.text()?),
            }
        }
        None
    }

    /// The response code and the records as they are printed, from the position of the flags.
    fn answer(mut self) -> Option<(u16, Vec<String>)> {
        let (flags, questions, answers, _) = (self.number()?, self.number()?, self.number()?, self.bytes(4)?);
        for _ in 0..questions {
            self.name().and(self.bytes(4))?;
        }
        Some((flags & 15, (0..answers).map(|_| self.record()).collect::<Option<_>>()?))
    }

    fn record(&mut self) -> Option<String> {
        let (name, kind, _, length) = (self.name()?, self.number()?, self.bytes(6)?, self.number()?);
        let (mut data, bytes) = (*self, self.bytes(length.into())?);
        Some(match kind {
            A => address_record(&name, <[u8; 4]>::try_from(bytes).ok()?.into()),
            AAAA => address_record(&name, <[u8; 16]>::try_from(bytes).ok()?.into()),
            CNAME => format!("{name}\tcanonical name = {}", data.name()?),
            PTR => format!("{name}\tname = {}", data.name()?),
            SRV => format!(
                "{name}\tservice = {} {} {} {}",
                data.number()?,
                data.number()?,
                data.number()?,
                data.name()?
            ),
            TXT => {
                let text: String =
                    std::iter::from_fn(|| if data.at < self.at { data.text() } else { None }).collect();
                format!("{name}\ttext = \"{text}\"")
            }
            _ => format!("{name}\trecord of type {kind}"),
        })
    }
}

fn address_record(name: &str, address: IpAddr) -> String {
    format!("Name:\t{name}\nAddress: {address}")
}

pub async fn nslookup(process: &mut Process) -> Outcome {
    let usage = "usage: nslookup [-type=a|aaaa|cname|ptr|srv|txt] [-port=PORT] [-timeout=SEC] HOST [SERVER]";
    let lookup = Lookup::read(&process.arguments).ok_or_else(|| Failure::new(usage))?;
    let (name, settings) = (&lookup.name, process.text("/etc/resolv.conf").await);
    let found = match lookup.server.as_deref().or_else(|| values(&settings, "nameserver").next()) {
        Some(server) => {
            let address = SocketAddr::new(super::net::address(server).await?, lookup.port);
            process.out.line(format!("Server:\t\t{server}\nAddress:\t{address}\n"));
            lookup.search(address, &settings).await
        }
        None if lookup.types.iter().any(|kind| ![A, AAAA].contains(kind)) => {
            return Err(Failure::new("the node's resolver finds only addresses: name a server"));
        }
        None => sys::resolve(name)
            .await
            .map(|all| Ok(all.into_iter().map(|one| address_record(name, one)).collect())),
    };
    let (code, text) = match found {
        Ok(Ok(records)) => (0, records.join("\n")),
        Ok(Err(why)) => (1, format!("** server can't find {name}: {why}")),
        Err(error) => (1, format!("** server can't find {name}: {}", describe(&error))),
    };
    process.out.line(text);
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_names_are_read_and_damaged_messages_refused() {
        let mut message = query("a.b", CNAME).unwrap();
        message[7] = 1;
        message.extend(b"\xc0\x0c\0\x05\0\x01\0\0\0\0\0\x04\x01c\xc0\x0e");
        let read = |message: &[u8]| Reader { message, at: 2 }.answer();
        assert_eq!(read(&message), Some((0, vec!["a.b\tcanonical name = c.b".to_owned()])));
        assert!((0..message.len()).all(|length| read(&message[..length]).is_none()));
        *message.last_mut().unwrap() = message.len() as u8 - 2;
        assert_eq!(read(&message), None, "a pointer to itself");
    }
}
