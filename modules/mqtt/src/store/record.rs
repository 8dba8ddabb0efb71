//! The records of the log, and their bytes. Numbers are little-endian, and strings and lists follow their length.
//!
//! This is a stored format: a new field needs a new kind of record. A message's time of arrival is stored as its first user property
//! instead, which version 0.7 can still read after an upgrade was rolled back.

use std::cell::OnceCell;
use std::num::NonZeroU64;

use sampan_mqtt_wire::Qos;
use sampan_mqtt_wire::server::Options;

use crate::message::{Expiry, Message, QueueId, Sequence, Target, user_property};

const MESSAGE: u8 = 1;
const SESSION: u8 = 2;
const END: u8 = 3;
const SUBSCRIBE: u8 = 4;
const UNSUBSCRIBE: u8 = 5;
const PROGRESS: u8 = 6;
const RECEIPT: u8 = 7;
const RELEASE: u8 = 8;

/// The name of the stored property with a message's time of arrival, and the number of its hexadecimal digits.
const ARRIVAL: (&str, usize) = ("@", 16);

/// A session, and the identifier of a message of QoS 2 from its client.
type Receipt = (QueueId, u16);

/// A change of the state. Applying one twice does no harm.
pub enum Record<'a> {
    /// A message with all that it changes, so that a crash keeps all of it or nothing.
    Message {
        message: &'a Message,
        targets: &'a [Target],
        is_retained: bool,
        receipt: Option<Receipt>,
    },
    Session(SessionRecord<'a>),
    End(QueueId),
    Subscribe {
        session: QueueId,
        filter: &'a str,
        options: Options,
        id: Option<u32>,
    },
    Unsubscribe {
        session: QueueId,
        filter: &'a str,
    },
    /// A queue is done with its messages up to the cursor, except those in flight.
    Progress {
        queue: QueueId,
        cursor: Sequence,
        in_flight: &'a [InFlight],
    },
    /// A client's message of QoS 2 is accepted, and its PUBREL has not come yet.
    Receipt(QueueId, u16),
    Release(QueueId, u16),
}

pub struct SessionRecord<'a> {
    pub name: &'a str,
    pub user: Option<&'a str>,
    pub port: u16,
    pub expiry: u32,
    /// The seconds for which it has had no connection.
    pub away: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InFlight {
    pub sequence: Sequence,
    pub id: u16,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// PUBACK or PUBREC is awaited.
    Published = 0,
    /// PUBCOMP is awaited.
    Released = 1,
}

struct Writer<'a>(&'a mut Vec<u8>);

impl Writer<'_> {
    fn put(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Seven bits a byte.
    fn number(&mut self, number: impl Into<u64>) -> &mut Self {
        let mut rest = number.into();
        while rest >= 0x80 {
            self.0.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.put(&[rest as u8])
    }

    fn queue(&mut self, queue: QueueId) -> &mut Self {
        self.put(&queue.0.to_le_bytes())
    }

    fn field(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64).put(bytes)
    }
}

struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn number<T: TryFrom<u64>>(&mut self) -> Option<T> {
        let count = self.0.iter().take(10).position(|byte| *byte < 0x80)? + 1;
        self.0
            .split_off(..count)?
            .iter()
            .rfold(0, |number, byte| number << 7 | u64::from(byte & 0x7f))
            .try_into()
            .ok()
    }

    fn queue(&mut self) -> Option<QueueId> {
        Some(QueueId(u64::from_le_bytes(self.0.split_off(..8)?.try_into().ok()?)))
    }

    fn field(&mut self) -> Option<&'a [u8]> {
        let length: usize = self.number()?;
        self.0.split_off(..length)
    }

    fn string(&mut self) -> Option<&'a str> {
        str::from_utf8(self.field()?).ok()
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.number::<u32>()?).map(|_| item(self)).collect()
    }

    /// A byte with the QoS, the flag RETAIN, and three more flags.
    fn flags(&mut self) -> Option<(Qos, bool, [bool; 3])> {
        let byte = self.byte()?;
        Some((Options::from_byte(byte & 3)?.qos, byte & 4 != 0, [8, 16, 32].map(|flag| byte & flag != 0)))
    }

    fn target(&mut self) -> Option<Target> {
        let (queue, (qos, retain, _)) = (self.queue()?, self.flags()?);
        Some(Target { queue, qos, retain, subscription_ids: self.list(Self::number)? })
    }

    fn addressees(&mut self) -> Option<(Sequence, Vec<Target>)> {
        Some((self.number()?, self.list(Self::target)?))
    }

    /// The rest of a message's record: the message, whether it is retained, and the receipt.
    fn message(&mut self, sequence: Sequence) -> Option<(Message, bool, Option<Receipt>)> {
        let (qos, retain, [is_retained, has_receipt, expires]) = self.flags()?;
        let receipt = if has_receipt { Some((self.queue()?, self.number()?)) } else { None };
        let expiry =
            if expires { Some(Expiry { since: self.number()?, seconds: self.number()? }) } else { None };
        let topic = self.string()?.to_owned();
        let (arrival_time, properties) = split_arrival_time(self.field()?);
        let (properties, payload) = (properties.to_vec(), self.0.to_vec());
        let message = Message {
            sequence,
            topic,
            properties,
            payload,
            qos,
            retain,
            expiry,
            arrival_time,
            lease: OnceCell::new(),
        };
        Some((message, is_retained, receipt))
    }

    fn in_flight(&mut self) -> Option<InFlight> {
        let (sequence, id) = (self.number()?, self.number()?);
        Some(InFlight {
            sequence,
            id,
            stage: *[Stage::Published, Stage::Released].get(usize::from(self.byte()?))?,
        })
    }
}

fn arrival_property(time: u64) -> Vec<u8> {
    user_property(ARRIVAL.0, &format!("{time:0digits$x}", digits = ARRIVAL.1))
}

/// The time of arrival with which stored properties begin, and the others.
fn split_arrival_time(properties: &[u8]) -> (Option<NonZeroU64>, &[u8]) {
    let split = || {
        let example = arrival_property(0);
        let (head, _) = example.split_at(example.len() - ARRIVAL.1);
        let (digits, others) = properties.strip_prefix(head)?.split_at_checked(ARRIVAL.1)?;
        Some((NonZeroU64::new(u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?), others))
    };
    split().unwrap_or((None, properties))
}

fn flags(qos: Qos, retain: bool, [a, b, c]: [bool; 3]) -> u8 {
    qos as u8 | u8::from(retain) << 2 | u8::from(a) << 3 | u8::from(b) << 4 | u8::from(c) << 5
}

impl Record<'_> {
    pub fn encode(&self, output: &mut Vec<u8>) {
        let mut writer = Writer(output);
        match *self {
            Self::Message { message, targets, is_retained, receipt } => {
                writer.put(&[MESSAGE]).number(message.sequence).number(targets.len() as u64);
                for Target { queue, qos, retain, subscription_ids: ids } in targets {
                    writer.queue(*queue).put(&[flags(*qos, *retain, [false; 3])]).number(ids.len() as u64);
                    ids.iter().for_each(|id| _ = writer.number(*id));
                }
                let more = [is_retained, receipt.is_some(), message.expiry.is_some()];
                writer.put(&[flags(message.qos, message.retain, more)]);
                if let Some((session, id)) = receipt {
                    writer.queue(session).number(id);
                }
                if let Some(expiry) = message.expiry {
                    writer.number(expiry.since).number(expiry.seconds);
                }
                let mut properties =
                    message.arrival_time.map(|time| arrival_property(time.get())).unwrap_or_default();
                properties.extend(&message.properties);
                writer.field(message.topic.as_bytes()).field(&properties).put(&message.payload)
            }
            Self::Session(SessionRecord { name, user, port, expiry, away }) => {
                writer.put(&[SESSION]).field(name.as_bytes()).number(port).number(expiry).number(away);
                user.iter().fold(&mut writer, |writer, user| writer.field(user.as_bytes()))
            }
            Self::End(queue) => writer.put(&[END]).queue(queue),
            Self::Subscribe { session, filter, options, id } => {
                writer.put(&[SUBSCRIBE]).queue(session).field(filter.as_bytes());
                writer.put(&[options.to_byte()]).number(id.unwrap_or(0))
            }
            Self::Unsubscribe { session, filter } => {
                writer.put(&[UNSUBSCRIBE]).queue(session).field(filter.as_bytes())
            }
            Self::Progress { queue, cursor, in_flight } => {
                writer.put(&[PROGRESS]).queue(queue).number(cursor).number(in_flight.len() as u64);
                let put = |writer, one: &InFlight| {
                    Writer::number(writer, one.sequence).number(one.id).put(&[one.stage as u8])
                };
                in_flight.iter().fold(&mut writer, put)
            }
            Self::Receipt(session, id) => writer.put(&[RECEIPT]).queue(session).number(id),
            Self::Release(session, id) => writer.put(&[RELEASE]).queue(session).number(id),
        };
    }
}

/// Calls `apply` with the record of a body; `None` if it is not understood.
pub fn decode(body: &[u8], apply: impl FnOnce(Record<'_>)) -> Option<()> {
    let mut fields = Fields(body);
    match fields.byte()? {
        MESSAGE => {
            let (sequence, targets) = fields.addressees()?;
            let (message, is_retained, receipt) = fields.message(sequence)?;
            apply(Record::Message { message: &message, targets: &targets, is_retained, receipt });
        }
        SESSION => apply(Record::Session(SessionRecord {
            name: fields.string()?,
            port: fields.number()?,
            expiry: fields.number()?,
            away: fields.number()?,
            user: fields.string(),
        })),
        END => apply(Record::End(fields.queue()?)),
        SUBSCRIBE => apply(Record::Subscribe {
            session: fields.queue()?,
            filter: fields.string()?,
            options: Options::from_byte(fields.byte()?)?,
            id: fields.number().filter(|id| *id > 0),
        }),
        UNSUBSCRIBE => apply(Record::Unsubscribe { session: fields.queue()?, filter: fields.string()? }),
        PROGRESS => apply(Record::Progress {
            queue: fields.queue()?,
            cursor: fields.number()?,
            in_flight: &fields.list(Fields::in_flight)?,
        }),
        RECEIPT => apply(Record::Receipt(fields.queue()?, fields.number()?)),
        RELEASE => apply(Record::Release(fields.queue()?, fields.number()?)),
        _ => return None,
    }
    Some(())
}

pub fn is_message(body: &[u8]) -> bool {
    body.starts_with(&[MESSAGE])
}

/// The sequence and the targets, if the body is a message's.
pub fn addressees(body: &[u8]) -> Option<(Sequence, Vec<Target>)> {
    Fields(body.strip_prefix(&[MESSAGE])?).addressees()
}

/// The message, if the body is that of a wanted message for this queue.
pub fn message_for(
    body: &[u8],
    queue: QueueId,
    is_wanted: impl Fn(Sequence) -> bool,
) -> Option<(Message, Target)> {
    let mut fields = Fields(body.strip_prefix(&[MESSAGE])?);
    let (sequence, targets) = fields.addressees().filter(|(sequence, _)| is_wanted(*sequence))?;
    let target = targets.into_iter().find(|target| target.queue == queue)?;
    Some((fields.message(sequence)?.0, target))
}
