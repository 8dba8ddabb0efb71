//! Telegraf's processors. The pipeline gives them each reading of an input, and each result of an aggregator.
//!
//! They keep nothing of a reading, so they do not affect when a message may be acknowledged.

mod converter;
mod mapping;
#[cfg(test)]
mod tests;

use sampan_telegraf::Tags;
use sampan_telegraf::config::{Filter, matches};

pub use self::converter::{Conversion, Target};
pub use self::mapping::Mapping;
use crate::convert;
use crate::reading::Reading;

pub struct Processors {
    /// In the order in which they run.
    pub list: Vec<Processor>,
    pub stages: Stages,
    /// Whether one is left out, so that readings would have wrong values.
    pub is_incomplete: bool,
}

/// When the processors run.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Stages {
    #[default]
    Both,
    BeforeAggregators,
    AfterAggregators,
}

pub struct Processor {
    pub name: &'static str,
    pub filter: Filter<'static>,
    pub steps: Vec<Step>,
    /// Whether the log has a value that it could not convert.
    pub has_warned: bool,
}

pub enum Step {
    Rename {
        kind: Renamed,
        from: String,
        to: String,
    },
    Override {
        name: Option<String>,
        prefix: String,
        suffix: String,
        tags: Tags,
    },
    /// The tag's value becomes the field's name.
    Pivot {
        tag: String,
        field: String,
    },
    Scale(Scaling),
    Map(Vec<Mapping>),
    ConvertTags(Vec<Conversion>),
    ConvertFields(Vec<Conversion>),
}

pub enum Renamed {
    Measurement,
    Tag,
    Field,
}

/// A value becomes `factor * (value - origin) + offset`.
pub struct Scaling {
    pub fields: Patterns,
    pub origin: f64,
    pub factor: f64,
    pub offset: f64,
}

/// Names with the wildcards `*` and `?`.
pub struct Patterns(pub Vec<String>);

/// The name of a tag or a field whose value a step could not convert.
type Failure = Option<String>;

impl Processors {
    pub fn before_aggregators(&mut self, reading: Reading) -> Option<Reading> {
        if self.stages == Stages::AfterAggregators { Some(reading) } else { self.apply(reading) }
    }

    pub fn after_aggregators(&mut self, reading: Reading) -> Option<Reading> {
        if self.stages == Stages::BeforeAggregators { Some(reading) } else { self.apply(reading) }
    }

    /// The processed reading, if it still has a field.
    fn apply(&mut self, reading: Reading) -> Option<Reading> {
        let reading =
            self.list.iter_mut().try_fold(reading, |reading, processor| processor.apply(reading))?;
        (!reading.fields.is_empty()).then_some(reading)
    }
}

impl Processor {
    fn apply(&mut self, reading: Reading) -> Option<Reading> {
        if !self.filter.selects(&reading.series) {
            return Some(reading);
        }
        let mut reading = reading.filtered(&self.filter)?.into_owned();
        for step in &self.steps {
            if let Some(name) = step.apply(&mut reading)
                && !self.has_warned
            {
                self.has_warned = true;
                log::warn!(
                    "processors.{} failed to convert the value of \"{:.100}\"; its further failures are not logged",
                    self.name,
                    name.escape_debug().to_string()
                );
            }
        }
        Some(reading)
    }
}

impl Step {
    fn apply(&self, reading: &mut Reading) -> Failure {
        match self {
            Self::Rename { kind, from, to } => rename(reading, kind, from, to),
            Self::Override { name, prefix, suffix, tags } => {
                let series = &mut reading.series;
                series.measurement =
                    format!("{prefix}{}{suffix}", name.as_ref().unwrap_or(&series.measurement));
                series.tags.extend(tags.clone());
            }
            Self::Pivot { tag, field } => {
                if let Some(name) = reading.series.tags.get(tag).cloned()
                    && let Some(value) = reading.remove_field(field)
                {
                    reading.series.tags.remove(tag);
                    reading.set_field(name, value);
                }
            }
            Self::Map(mappings) => mapping::apply(mappings, reading),
            Self::Scale(scaling) => return scaling.apply(reading),
            Self::ConvertTags(conversions) => return converter::convert_tags(conversions, reading),
            Self::ConvertFields(conversions) => return converter::convert_fields(conversions, reading),
        }
        None
    }
}

fn rename(reading: &mut Reading, kind: &Renamed, from: &str, to: &str) {
    match kind {
        Renamed::Measurement => {
            if reading.series.measurement == from {
                reading.series.measurement = to.into();
            }
        }
        Renamed::Tag => {
            if let Some(value) = reading.series.tags.remove(from) {
                reading.series.tags.insert(to.into(), value);
            }
        }
        Renamed::Field => {
            if let Some(value) = reading.remove_field(from) {
                reading.set_field(to.into(), value);
            }
        }
    }
}

impl Scaling {
    /// A value that is no number stays as it is. One whose result is not finite is removed.
    fn apply(&self, reading: &mut Reading) -> Failure {
        let mut failure = None;
        reading.fields.retain_mut(|(name, value)| {
            if !self.fields.contains(name) {
                return true;
            }
            let Some(number) = convert::number(value) else {
                failure = Some(name.clone());
                return true;
            };
            let Some(scaled) = convert::float(self.factor * (number - self.origin) + self.offset) else {
                failure = Some(name.clone());
                return false;
            };
            *value = scaled;
            true
        });
        failure
    }
}

impl Patterns {
    fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| matches(pattern, name))
    }
}
