//! `topic_parsing`: a measurement, tags and fields from the levels of a topic.

use crate::convert::Type;
use crate::reading::{Reading, Value};

/// One section `topic_parsing`.
#[derive(Default)]
pub struct Rule {
    /// The levels that a topic must have.
    pub literals: Vec<(Position, String)>,
    pub min_levels: usize,
    pub max_levels: usize,
    pub measurement: Option<Position>,
    pub tags: Vec<(Position, String)>,
    pub fields: Vec<(Position, String, Type)>,
}

/// How many levels lie between a level and one end of its topic.
#[derive(Clone, Copy)]
pub enum Position {
    FromStart(usize),
    FromEnd(usize),
}

/// A message's topic, and what it adds to each of its readings.
#[derive(Default)]
pub struct Topic<'a> {
    pub name: &'a str,
    measurement: Option<&'a str>,
    tags: Vec<(&'a str, &'a str)>,
    fields: Vec<(&'a str, Value)>,
    added_bytes: usize,
}

impl Position {
    fn level(self, topic: &str) -> &str {
        let level = match self {
            Self::FromStart(count) => topic.split('/').nth(count),
            Self::FromEnd(count) => topic.rsplit('/').nth(count),
        };
        level.unwrap_or_default()
    }
}

impl Rule {
    fn matches(&self, topic: &str) -> bool {
        (self.min_levels..=self.max_levels).contains(&topic.split('/').count())
            && self.literals.iter().all(|(position, literal)| position.level(topic) == literal)
    }
}

impl<'a> Topic<'a> {
    /// Applies all rules that match, in their order.
    pub fn parse(name: &'a str, rules: &'a [Rule]) -> Result<Self, String> {
        let mut topic = Self { name, ..Self::default() };
        for rule in rules.iter().filter(|rule| rule.matches(name)) {
            if let Some(position) = rule.measurement {
                topic.measurement = Some(topic.take(position, ""));
            }
            for (position, key) in &rule.tags {
                let level = topic.take(*position, key);
                topic.tags.push((key, level));
            }
            for (position, key, wanted) in &rule.fields {
                let error = || format!("its topic's level for the field {key:?} is not {}", wanted.noun());
                let value = wanted.parse(topic.take(*position, key)).ok_or_else(error)?;
                topic.fields.push((key, value));
            }
        }
        Ok(topic)
    }

    /// A level that each reading gets under this key.
    fn take(&mut self, position: Position, key: &str) -> &'a str {
        let level = position.level(self.name);
        self.added_bytes += key.len() + level.len();
        level
    }

    /// How much larger a reading may become by the topic's tag and by [`Topic::apply`].
    pub fn bytes(&self) -> usize {
        self.name.len() + self.added_bytes
    }

    pub fn apply(&self, reading: &mut Reading) {
        if let Some(measurement) = self.measurement {
            reading.series.measurement = measurement.into();
        }
        for (key, level) in &self.tags {
            reading.series.tags.insert((*key).into(), (*level).into());
        }
        for (name, value) in &self.fields {
            reading.set_field((*name).into(), value.clone());
        }
    }
}
