//! Turns a message into readings, and gives them to the windows and the outputs.

use std::time::Duration;

use sampan_guest::mqtt::Message;
use sampan_telegraf::Now;

use super::Pipeline;
use crate::binary::fingerprint;
use crate::config::Input;
use crate::format::line::Lines;
use crate::format::parser::Limit;
use crate::format::topic::Topic;
use crate::format::{Parsed, json};
use crate::reading::Reading;
use crate::rejected::{Subject, kept_part};
use crate::windows::{Refusal, nanoseconds};

const MAX_PAYLOAD_BYTES: usize = 256 << 10;
/// The most that the readings of one message may take in memory for all outputs, and what one takes besides its text.
const MAX_READINGS_BYTES: usize = 1 << 20;
const READING_BYTES: usize = 128;
/// From here on, a float does not have every integer.
const EXACT_INTEGERS: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// How a message has come.
#[derive(Clone, Copy, Debug, Default)]
pub struct Origin {
    pub packet_id: u16,
    /// Whether the broker says that it may have sent the message before.
    pub is_duplicate: bool,
    /// How many messages are unacknowledged with it.
    pub unacknowledged: usize,
}

/// How the windows recognize a message, and whether they do.
#[derive(Clone, Copy, Default)]
struct Identity {
    fingerprint: u64,
    is_counted: bool,
    /// Whether a reading with this identity was added.
    is_used: bool,
}

/// The identities of a message for its readings with and without a timestamp.
#[derive(Default)]
struct Identities {
    /// The same content is the same reading, whoever has repeated it.
    timed: Identity,
    /// The same content may be a new reading, unless the broker says that it repeats this packet.
    untimed: Identity,
    /// Whether the message only repeats values that have not changed.
    is_current: bool,
}

/// The time of a message's readings that have none: when the broker has received it, if it says so. It may have waited for days.
fn arrival_time(message: &Message, now: Now) -> Duration {
    message.arrival_time().unwrap_or(now.unix)
}

impl Pipeline {
    /// Notes that a connection to the broker begins.
    pub fn connected(&mut self) {
        self.windows.expect_replay();
    }

    /// Takes values that have not changed. They only keep those of `prometheus_client` from expiring.
    pub fn take_current(&mut self, message: &Message, now: Now) {
        let inputs = std::mem::take(&mut self.inputs);
        let mut identities = Identities { is_current: true, ..Identities::default() };
        for input in inputs.iter().filter(|input| input.takes(&message.topic)) {
            // What is not understood was set aside when it was a reading.
            _ = self.parse(input, message, &mut identities, now);
        }
        self.inputs = inputs;
    }

    /// Takes the message with the last number.
    pub fn take(&mut self, message: &Message, origin: Origin, now: Now) {
        // An empty message removes a retained one.
        if message.payload.is_empty() {
            return;
        }
        let mut identities = Identities::default();
        if self.windows.is_used() {
            let timed = fingerprint(&[message.topic.as_bytes(), &message.payload]);
            let untimed = fingerprint(&[&timed.to_le_bytes(), &origin.packet_id.to_le_bytes()]);
            identities.timed =
                Identity { fingerprint: timed, is_counted: self.windows.has_counted(timed), is_used: false };
            let is_counted = origin.is_duplicate && self.windows.has_counted(untimed);
            identities.untimed = Identity { fingerprint: untimed, is_counted, is_used: false };
        }
        // The inputs are lent out, so that the rest can change meanwhile.
        let inputs = std::mem::take(&mut self.inputs);
        let mut is_wanted = false;
        for input in inputs.iter().filter(|input| input.takes(&message.topic)) {
            is_wanted = true;
            if let Err((payload, reason)) = self.parse(input, message, &mut identities, now) {
                self.rejected.add(
                    &Subject::Message(message.topic.clone(), payload, Some(arrival_time(message, now))),
                    &reason,
                    now.running,
                );
            }
        }
        self.inputs = inputs;
        if !is_wanted {
            self.set_aside(message, "its topic is no longer among the topics", now);
        }
        for identity in [identities.timed, identities.untimed].iter().filter(|identity| identity.is_used) {
            self.windows.remember(identity.fingerprint, self.last_time, origin.unacknowledged);
        }
    }

    /// Sets a whole message aside.
    pub fn set_aside(&mut self, message: &Message, reason: &str, now: Now) {
        let subject = Subject::Message(
            message.topic.clone(),
            kept_part(&message.payload),
            Some(arrival_time(message, now)),
        );
        self.rejected.add(&subject, reason, now.running);
    }

    /// Passes on the readings of a message. The error has the part of the payload that was not understood, and why.
    fn parse(
        &mut self,
        input: &Input,
        message: &Message,
        identities: &mut Identities,
        now: Now,
    ) -> Result<(), (Vec<u8>, String)> {
        let refuse = |reason: &str| (kept_part(&message.payload), reason.to_owned());
        if message.payload.len() > MAX_PAYLOAD_BYTES {
            return Err(refuse("it is larger than 256 KiB"));
        }
        let topic = Topic::parse(&message.topic, &input.topic_rules).map_err(|error| refuse(&error))?;
        let arrival = nanoseconds(arrival_time(message, now));
        if let Some(parser) = &input.parser {
            let bytes = MAX_READINGS_BYTES / self.sinks.outputs.len().max(1);
            let limit = Limit { bytes, reading_bytes: READING_BYTES + topic.bytes() };
            let mut pass = |parsed| self.pass(parsed, input, &topic, identities, now);
            return parser.parse(&message.payload, limit, arrival, &mut pass).map_err(|error| refuse(&error));
        }
        let text = self.text(message, &topic).map_err(refuse)?;
        if text.starts_with(['{', '[']) {
            for parsed in json::parse(text, &input.layout, arrival).map_err(|error| refuse(&error))? {
                self.warn_of_rounding(&parsed.reading);
                self.pass(parsed, input, &topic, identities, now);
            }
            return Ok(());
        }
        let mut invalid = Vec::new();
        let mut first_error = None;
        for line in (Lines { rest: text, precision: input.precision, now: arrival }) {
            match line {
                Ok(parsed) => self.pass(parsed, input, &topic, identities, now),
                Err(line) => {
                    invalid.push(line.line);
                    first_error.get_or_insert(line.error);
                }
            }
        }
        match first_error {
            Some(error) => {
                Err((invalid.join("\n").into(), format!("it is neither JSON nor line protocol: {error}")))
            }
            None => Ok(()),
        }
    }

    /// A message's text, if the memory can hold its readings.
    fn text<'a>(&self, message: &'a Message, topic: &Topic<'_>) -> Result<&'a str, &'static str> {
        let text = sampan_files::utf8(&message.payload).ok_or("it is not UTF-8")?.trim_ascii_start();
        let count = |wanted| text.bytes().filter(|byte| *byte == wanted).count();
        let readings = count(if text.starts_with(['{', '[']) { b'{' } else { b'\n' });
        let bytes = readings.saturating_mul(READING_BYTES + topic.bytes()).saturating_add(text.len());
        if bytes.saturating_mul(self.sinks.outputs.len()) > MAX_READINGS_BYTES {
            return Err("it has too many readings");
        }
        Ok(text)
    }

    fn warn_of_rounding(&mut self, reading: &Reading) {
        if !self.has_warned_of_rounding
            && let Some((name, _)) = reading
                .fields
                .iter()
                .find(|(_, value)| matches!(value, crate::reading::Value::Float(number) if number.abs() >= EXACT_INTEGERS))
        {
            self.has_warned_of_rounding = true;
            log::warn!(
                "the field {name:?} is above 2^53, and numbers of JSON are floats: it is rounded to 16 digits"
            );
        }
    }

    fn pass(
        &mut self,
        parsed: Parsed,
        input: &Input,
        topic: &Topic<'_>,
        identities: &mut Identities,
        now: Now,
    ) {
        let Parsed { mut reading, has_timestamp } = parsed;
        if let Some(key) = &input.topic_tag {
            reading.series.tags.insert(key.clone(), topic.name.to_owned());
        }
        topic.apply(&mut reading);
        let Some(reading) = reading.into_filtered(&input.filter) else { return };
        let Some(reading) = self.processors.before_aggregators(reading) else { return };
        let is_dropped = self.windows.drops(&reading);
        if identities.is_current {
            if !is_dropped {
                for exporter in &mut self.sinks.exporters {
                    exporter.add(&reading, now.running);
                }
            }
            return;
        }
        self.last_time = reading.time;
        if !is_dropped {
            self.sinks.add(&reading, self.sequence, now.running);
        }
        let identity = if has_timestamp { &mut identities.timed } else { &mut identities.untimed };
        if identity.is_counted {
            return;
        }
        let (is_taken, refusal) =
            self.with_emitter(now.running, |windows, emit| windows.add(&reading, now.running, emit));
        if is_taken {
            identity.is_used = true;
            self.unsaved.get_or_insert((self.sequence, now.running));
        }
        match refusal {
            Some(refusal) if is_dropped => {
                self.rejected.add(&Subject::Reading(reading, None), refusal.reason(), now.running)
            }
            Some(refusal) => self.report_uncounted(refusal, now),
            None => {}
        }
    }

    /// Reports a reading that reaches the outputs, but no window.
    fn report_uncounted(&mut self, refusal: Refusal, now: Now) {
        if self.uncounted.replace((refusal, now.running)).is_none_or(|(earlier, _)| earlier != refusal) {
            log::warn!("a reading is missing from the statistics: {}", refusal.reason());
        }
    }
}
