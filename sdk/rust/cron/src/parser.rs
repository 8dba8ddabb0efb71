//! The syntaxes of cron expressions. Errors are in the words of Kubernetes.

use std::fmt;

use jiff::SignedDuration;

use crate::calendar::{Calendar, RelativeDay};
use crate::schedule::{Rule, Schedule};

const MONTHS: &[&str] = &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: &[&str] = &["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// Which expressions are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// A CronJob's: `*/5 * * * *`, `@hourly` or `@every 1h30m`.
    Kubernetes,
    /// A CronJob's in any case of letters. Adds `L`, `15W` and `LW` as days of the month; `7` (Sunday), `5#2` and `5L` as
    /// days of the week; and a `+` before the days of the week, with which both kinds of day must match.
    Extended,
    /// The extended syntax, or Spin's six fields: the first is the seconds, and both kinds of day must match. A seventh,
    /// the year, must be `*`.
    Seconds,
    /// The syntax with seconds, as scripts have it: it allows whitespace around the expression and a `+` before a
    /// number, and refuses `*-5` and separators other than ASCII whitespace.
    Script,
}

/// Reads the expressions of one syntax. The functions are the caller's, because the node's behave as Go's do, and a
/// guest has no room for them.
#[derive(Clone, Copy, Debug)]
pub struct Parser {
    /// The syntax of the expressions.
    pub syntax: Syntax,
    /// Reads the duration after `@every`.
    pub parse_duration: fn(&str) -> Option<SignedDuration>,
    /// Quotes a string for an error message.
    pub quote: fn(&str) -> String,
}

/// Why a string is not a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleError(String);

impl fmt::Display for ScheduleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ScheduleError {}

type Result<T> = std::result::Result<T, ScheduleError>;

impl Parser {
    /// Reads an expression. A valid one may still have no time, as `0 0 30 2 *` has none.
    pub fn parse(&self, text: &str) -> Result<Schedule> {
        let rule = match self.syntax {
            Syntax::Kubernetes => self.kubernetes(text),
            Syntax::Extended => self.extended(text),
            Syntax::Seconds => self.seconds(text),
            Syntax::Script => self.script(text.trim()),
        };
        rule.map(Schedule)
    }

    fn kubernetes(&self, text: &str) -> Result<Rule> {
        if text.is_empty() {
            return refuse("empty spec string");
        }
        if text.starts_with('@') {
            return self.descriptor(text);
        }
        self.calendar(five_fields(text)?).map(Rule::Calendar)
    }

    fn extended(&self, text: &str) -> Result<Rule> {
        let text = text.to_ascii_lowercase();
        if text.starts_with('@') {
            return self.descriptor(&text);
        }
        let [minutes, hours, days, months, weekdays] = five_fields(&text)?;
        let mut calendar = self.calendar([minutes, hours, "", months, ""])?;
        let is_open = |field| matches!(field, "*" | "?");
        calendar.needs_both_days = weekdays.starts_with('+') || is_open(days) || is_open(weekdays);
        let weekdays = match self.syntax {
            Syntax::Script => weekdays.trim_start_matches('+'),
            _ => weekdays.strip_prefix('+').unwrap_or(weekdays),
        };
        parts(days).try_for_each(|part| self.add_days(&mut calendar, part))?;
        parts(weekdays).try_for_each(|part| self.add_weekdays(&mut calendar, part))?;
        Ok(Rule::Calendar(calendar))
    }

    fn seconds(&self, text: &str) -> Result<Rule> {
        match *text.split_whitespace().collect::<Vec<_>>() {
            [seconds, minutes, hours, days, months, weekdays]
            | [seconds, minutes, hours, days, months, weekdays, "*"] => {
                let (seconds, _) = self.field(seconds, 0, 59, &[])?;
                let weekdays = weekdays.trim_start_matches('+');
                let mut rule = self.extended(&format!("{minutes} {hours} {days} {months} +{weekdays}"))?;
                if let Rule::Calendar(calendar) = &mut rule {
                    calendar.seconds = seconds;
                }
                Ok(rule)
            }
            [_, _, _, _, _, _, year] => refuse(format!("expected * as the year, found {year}")),
            ref fields if fields.len() == 5 || text.starts_with('@') => self.extended(text),
            ref fields => refuse(format!("expected 6 fields, found {}", fields.len())),
        }
    }

    fn script(&self, text: &str) -> Result<Rule> {
        if text.starts_with('@') {
            // A duration may have spaces, which do not separate fields.
            return self.extended(text);
        }
        if text.contains(|c: char| c.is_whitespace() && !c.is_ascii_whitespace()) {
            return refuse("expected spaces between the fields");
        }
        self.seconds(text)
    }

    fn descriptor(&self, text: &str) -> Result<Rule> {
        if let Some(pause) = text.strip_prefix("@every ") {
            let Some(pause) = (self.parse_duration)(pause) else {
                let quoted = (self.quote)(pause);
                return refuse(format!("failed to parse duration {text}: time: invalid duration {quoted}"));
            };
            return Ok(Rule::Every(SignedDuration::from_secs(pause.as_secs().max(1))));
        }
        self.kubernetes(match text {
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            _ => return refuse(format!("unrecognized descriptor: {text}")),
        })
    }

    fn calendar(&self, [minutes, hours, days, months, weekdays]: [&str; 5]) -> Result<Calendar> {
        let (minutes, _) = self.field(minutes, 0, 59, &[])?;
        let (hours, _) = self.field(hours, 0, 23, &[])?;
        let (days, any_day) = self.field(days, 1, 31, &[])?;
        let (months, _) = self.field(months, 1, 12, MONTHS)?;
        let (weekdays, any_weekday) = self.field(weekdays, 0, 6, WEEKDAYS)?;
        let needs_both_days = any_day || any_weekday;
        // Without a field for the seconds, only the bit of second 0 is set.
        Ok(Calendar {
            seconds: 1,
            minutes,
            hours,
            days,
            months,
            weekdays,
            needs_both_days,
            ..Calendar::default()
        })
    }

    fn add_days(&self, calendar: &mut Calendar, text: &str) -> Result<()> {
        match (text, text.strip_suffix('w').map(str::parse)) {
            ("l", _) => calendar.relative_days.push(RelativeDay::Last),
            ("lw", _) => calendar.relative_days.push(RelativeDay::LastWorkday),
            (_, Some(Ok(day @ 1..=31))) => calendar.relative_days.push(RelativeDay::WorkdayNear(day)),
            _ => calendar.days |= self.range(text, 1, 31, &[])?.0,
        }
        Ok(())
    }

    fn add_weekdays(&self, calendar: &mut Calendar, text: &str) -> Result<()> {
        let (days, nth) = match (text.split_once('#'), text.strip_suffix('l')) {
            (Some((days, nth)), _) => (days, Some(nth)),
            (None, Some(days)) => (days, Some("l")),
            (None, None) => (text, None),
        };
        // Sunday is 7 at the end of a range, and 0 in the calendar.
        let (bits, _) = self.range(&days.replace("-sun", "-7"), 0, 7, WEEKDAYS)?;
        let weekdays = bits | bits >> 7;
        match (nth, nth.map(str::parse)) {
            (None, _) => calendar.weekdays |= weekdays,
            (Some("l"), _) => calendar.relative_weekdays.push(RelativeDay::LastOf { weekdays }),
            (_, Some(Ok(nth @ 1..=5))) => calendar.relative_weekdays.push(RelativeDay::Nth { weekdays, nth }),
            _ => return refuse(format!("expected 1 to 5 or L after #: {text}")),
        }
        Ok(())
    }

    /// A bit for each value of a field, and whether the field is left open (`*`). `names` stand for the values from
    /// `low` on.
    fn field(&self, text: &str, low: u32, high: u32, names: &[&str]) -> Result<(u64, bool)> {
        parts(text).try_fold((0, false), |(bits, is_open), part| {
            let (more, is_any) = self.range(part, low, high, names)?;
            Ok((bits | more, is_open || is_any))
        })
    }

    /// The same for a part of a field: `5`, `1-5`, `*/2`, `3-20/5`, or `7/10`, which goes on to the end.
    fn range(&self, text: &str, low: u32, high: u32, names: &[&str]) -> Result<(u64, bool)> {
        let value = |text: &str| match (low..).zip(names).find(|(_, name)| name.eq_ignore_ascii_case(text)) {
            Some((value, _)) => Ok(value),
            None => self.number(text),
        };
        let (span, step) = match *text.split('/').collect::<Vec<_>>() {
            [span] => (span, None),
            [span, step] => (span, Some(step)),
            _ => return refuse(format!("too many slashes: {text}")),
        };
        let (from, to) = match *span.split('-').collect::<Vec<_>>() {
            ["*" | "?"] => (low, high),
            // Kubernetes ignores the rest of `*-5`.
            ["*" | "?", ..] if self.syntax != Syntax::Script => (low, high),
            [first] if step.is_some() => (value(first)?, high),
            [only] => (value(only)?, value(only)?),
            [first, last] => (value(first)?, value(last)?),
            _ => return refuse(format!("too many hyphens: {text}")),
        };
        let step = self.number(step.unwrap_or("1"))?;
        if from < low {
            return refuse(format!("beginning of range ({from}) below minimum ({low}): {text}"));
        }
        if to > high {
            return refuse(format!("end of range ({to}) above maximum ({high}): {text}"));
        }
        if from > to {
            return refuse(format!("beginning of range ({from}) beyond end of range ({to}): {text}"));
        }
        if step == 0 {
            return refuse(format!("step of range should be a positive number: {text}"));
        }
        let bits = (from..=to).step_by(step as usize).fold(0, |bits, value| bits | 1_u64 << value);
        Ok((bits, span.starts_with(['*', '?']) && step == 1))
    }

    fn number(&self, text: &str) -> Result<u32> {
        match text.parse() {
            Ok(number) if !text.starts_with('+') || self.syntax == Syntax::Script => Ok(number),
            _ => {
                let quoted = (self.quote)(text);
                refuse(format!(
                    "failed to parse int from {text}: strconv.Atoi: parsing {quoted}: invalid syntax"
                ))
            }
        }
    }
}

fn five_fields(text: &str) -> Result<[&str; 5]> {
    text.split_whitespace().collect::<Vec<_>>().try_into().or_else(|fields: Vec<_>| {
        refuse(format!("expected exactly 5 fields, found {}: [{}]", fields.len(), fields.join(" ")))
    })
}

fn parts(field: &str) -> impl Iterator<Item = &str> {
    field.split(',').filter(|part| !part.is_empty())
}

fn refuse<T>(why: impl Into<String>) -> Result<T> {
    Err(ScheduleError(why.into()))
}

#[cfg(test)]
mod tests {
    use super::Syntax::{Extended, Kubernetes, Script, Seconds};
    use super::*;

    #[test]
    fn an_expression_is_valid_only_in_its_syntaxes() {
        let invalid = ["", "* * *", "60 * * * * *", "* * * * * * 2030", "*/0 * * * *", "@every day"];
        let invalid_days =
            ["0 3 32W * *", "0 3 W * *", "0 3 * * 8", "0 3 * * 5#6", "0 3 * * 5#", "0 3 * * L"];
        let table: [(&[&str], &[Syntax]); 6] = [
            (&invalid, &[]),
            (&invalid_days, &[]),
            (&["*-5 * * * *", "*\u{a0}* * * *"], &[Kubernetes, Extended, Seconds]),
            (&["0 3 L * 7", "@DAILY"], &[Extended, Seconds, Script]),
            (&["0 0 3 * * *"], &[Seconds, Script]),
            (&[" @daily ", "+5 * * * *", "0 3 1 * ++mon"], &[Script]),
        ];
        for syntax in [Kubernetes, Extended, Seconds, Script] {
            let parser = Parser { syntax, parse_duration: |text| text.parse().ok(), quote: str::to_owned };
            for (texts, valid_in) in table {
                for text in texts {
                    assert_eq!(
                        parser.parse(text).is_ok(),
                        valid_in.contains(&syntax),
                        "{text} in {syntax:?}"
                    );
                }
            }
        }
    }
}
