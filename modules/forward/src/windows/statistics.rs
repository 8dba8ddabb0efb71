//! The statistics of one field in one window, with the names and the formulas of Telegraf's `basicstats`.

use crate::binary::{Reader, Writer};
use crate::reading::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Statistic {
    Count,
    Min,
    Max,
    Mean,
    Variance,
    Deviation,
    Sum,
    First,
    Last,
    Difference,
    NonNegativeDifference,
    Rate,
    NonNegativeRate,
    PercentChange,
    Interval,
}

const NAMES: [(&str, Statistic); 15] = [
    ("count", Statistic::Count),
    ("min", Statistic::Min),
    ("max", Statistic::Max),
    ("mean", Statistic::Mean),
    ("s2", Statistic::Variance),
    ("stdev", Statistic::Deviation),
    ("sum", Statistic::Sum),
    ("first", Statistic::First),
    ("last", Statistic::Last),
    ("diff", Statistic::Difference),
    ("non_negative_diff", Statistic::NonNegativeDifference),
    ("rate", Statistic::Rate),
    ("non_negative_rate", Statistic::NonNegativeRate),
    ("percent_change", Statistic::PercentChange),
    ("interval", Statistic::Interval),
];

/// What is known of a field's values so far.
#[derive(Clone, Debug, PartialEq)]
pub struct Summary {
    count: f64,
    min: f64,
    max: f64,
    sum: f64,
    mean: f64,
    /// The sum of the squared distances from the mean, by Welford's method.
    squares: f64,
    /// The times and the values of the earliest and the latest reading.
    first: (i64, f64),
    last: (i64, f64),
}

impl Statistic {
    pub const DEFAULT: [Self; 6] =
        [Self::Count, Self::Min, Self::Max, Self::Mean, Self::Variance, Self::Deviation];

    pub fn from_name(name: &str) -> Option<Self> {
        // Telegraf's sample file has this name for it.
        let name = if name == "variance" { "s2" } else { name };
        NAMES.iter().find(|(own, _)| *own == name).map(|(_, statistic)| *statistic)
    }

    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(_, own)| *own == self).map_or("", |(name, _)| name)
    }
}

impl Summary {
    pub fn new(time: i64, value: f64) -> Self {
        let point = (time, value);
        Self {
            count: 1.0,
            min: value,
            max: value,
            sum: value,
            mean: value,
            squares: 0.0,
            first: point,
            last: point,
        }
    }

    pub fn add(&mut self, time: i64, value: f64) {
        let distance = value - self.mean;
        self.count += 1.0;
        self.mean += distance / self.count;
        self.squares += distance * (value - self.mean);
        self.min = self.min.min(value);
        self.max = self.max.max(value);
        self.sum += value;
        if time < self.first.0 {
            self.first = (time, value);
        }
        if time >= self.last.0 {
            self.last = (time, value);
        }
    }

    pub fn last_time(&self) -> i64 {
        self.last.0
    }

    /// A statistic, unless these values have none.
    pub fn get(&self, statistic: Statistic) -> Option<Value> {
        let difference = self.last.1 - self.first.1;
        let nanoseconds = self.last.0 - self.first.0;
        let variance = self.squares / (self.count - 1.0);
        let number = match statistic {
            Statistic::Count => self.count,
            Statistic::Min => self.min,
            Statistic::Max => self.max,
            Statistic::Mean => self.mean,
            Statistic::Sum => self.sum,
            Statistic::First => self.first.1,
            Statistic::Last => self.last.1,
            _ if self.count < 2.0 => return None,
            Statistic::Variance => variance,
            Statistic::Deviation => variance.sqrt(),
            Statistic::NonNegativeDifference | Statistic::NonNegativeRate if difference < 0.0 => return None,
            Statistic::Difference | Statistic::NonNegativeDifference => difference,
            Statistic::Rate | Statistic::NonNegativeRate => difference / (nanoseconds as f64 / 1e9),
            Statistic::PercentChange => difference / self.first.1 * 100.0,
            Statistic::Interval => return Some(Value::Integer(nanoseconds)),
        };
        number.is_finite().then_some(Value::Float(number))
    }

    pub fn write(&self, writer: &mut Writer) {
        for number in [self.count, self.min, self.max, self.sum, self.mean, self.squares] {
            writer.float(number);
        }
        for (time, value) in [self.first, self.last] {
            writer.signed(time);
            writer.float(value);
        }
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            count: reader.float()?,
            min: reader.float()?,
            max: reader.float()?,
            sum: reader.float()?,
            mean: reader.float()?,
            squares: reader.float()?,
            first: (reader.signed()?, reader.float()?),
            last: (reader.signed()?, reader.float()?),
        })
    }
}
