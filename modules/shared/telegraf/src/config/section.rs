//! Typed access to a table of TOML, with errors that name the file and the line. It records which keys were read.

use std::cell::RefCell;
use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::Tags;

/// The longest duration, so that sums of durations cannot overflow.
const MAX_DURATION: Duration = Duration::from_secs(366 * 86_400);
/// The longest string, so that topics and readings stay within MQTT's limits.
const MAX_STRING_BYTES: usize = 256;

pub type Result<T> = std::result::Result<T, String>;

pub(super) struct File {
    pub name: String,
    pub text: String,
}

pub struct Section<'a> {
    file: &'a File,
    table: &'a DeTable<'a>,
    offset: usize,
    read: RefCell<Vec<&'a str>>,
}

impl File {
    /// A message about a position in the text.
    pub fn at(&self, offset: usize, message: &str) -> String {
        let line = 1 + self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        format!("{}:{line}: {message}", self.name)
    }
}

impl<'a> Section<'a> {
    pub(super) fn new(file: &'a File, table: &'a DeTable<'a>, offset: usize) -> Self {
        Self { file, table, offset, read: RefCell::default() }
    }

    /// A message about a key, with its line if it is there, and otherwise with the table's.
    pub fn about(&self, key: &str, message: &str) -> String {
        self.at(key, &format!("{key} {message}"))
    }

    pub(super) fn at(&self, key: &str, message: &str) -> String {
        let offset = self.table.get(key).map_or(self.offset, |value| value.span().start);
        self.file.at(offset, message)
    }

    /// Where the table begins in its file.
    pub fn offset(&self) -> usize {
        self.offset
    }

    pub fn missing(&self, key: &str) -> String {
        self.about(key, "is missing")
    }

    /// Whether the key is there; it counts as read.
    pub fn has(&self, key: &'a str) -> bool {
        self.value(key).is_some()
    }

    /// The string of a key, which does not count as read.
    pub fn peek(&self, key: &str) -> Option<&'a str> {
        self.table.get(key)?.get_ref().as_str()
    }

    fn value(&self, key: &'a str) -> Option<&'a Spanned<DeValue<'a>>> {
        self.read.borrow_mut().push(key);
        self.table.get(key)
    }

    /// The value of a key, if `convert` takes it. `expected` continues the sentence "KEY must be".
    pub fn get<T>(
        &self,
        key: &'a str,
        expected: &str,
        convert: impl FnOnce(&'a DeValue<'a>) -> Option<T>,
    ) -> Result<Option<T>> {
        let Some(value) = self.value(key) else { return Ok(None) };
        convert(value.get_ref()).map(Some).ok_or_else(|| self.about(key, &format!("must be {expected}")))
    }

    /// An empty string counts as none, as in Telegraf.
    pub fn string(&self, key: &'a str) -> Result<Option<&'a str>> {
        self.long_string(key, MAX_STRING_BYTES)
    }

    /// As [`Section::string`], with another limit for what does not become part of a topic or a reading.
    pub fn long_string(&self, key: &'a str, max_bytes: usize) -> Result<Option<&'a str>> {
        match self.get(key, "a string", DeValue::as_str)? {
            Some(text) if text.len() > max_bytes => {
                Err(self.about(key, &format!("is longer than {max_bytes} bytes")))
            }
            Some(text) if text.contains("${") => {
                // The rest of the string may be a password.
                let name = text.split("${").nth(1).and_then(|rest| rest.split(['}', ':']).next());
                Err(self.about(
                    key,
                    &format!("has a variable that is not set: ${{{}}}", name.unwrap_or_default()),
                ))
            }
            Some(text) if text.contains('\u{fffd}') => Err(self.about(key, "is not valid UTF-8")),
            text => Ok(text.filter(|text| !text.is_empty())),
        }
    }

    /// The meaning of a string that must be one of these.
    pub fn choice<T: Copy>(&self, key: &'a str, choices: &[(&str, T)]) -> Result<Option<T>> {
        let Some(text) = self.string(key)? else { return Ok(None) };
        choices.iter().find(|(name, _)| *name == text).map(|(_, meaning)| Some(*meaning)).ok_or_else(|| {
            let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
            self.about(key, &format!("must be one of {}, not {text:?}", names.join(", ")))
        })
    }

    pub fn flag(&self, key: &'a str) -> Result<bool> {
        Ok(self.boolean(key)?.unwrap_or(false))
    }

    /// An integer from 0 to `max`.
    pub fn integer<T: TryFrom<i64> + Into<i64>>(&self, key: &'a str, max: T) -> Result<Option<T>> {
        let max = max.into();
        self.get(key, &format!("an integer from 0 to {max}"), |value| {
            integer(value).filter(|number| (0..=max).contains(number))?.try_into().ok()
        })
    }

    /// A boolean whose default is not `false`.
    pub fn boolean(&self, key: &'a str) -> Result<Option<bool>> {
        self.get(key, "true or false", DeValue::as_bool)
    }

    pub fn number(&self, key: &'a str) -> Result<Option<f64>> {
        self.get(key, "a finite number", number)
    }

    /// A duration as Go writes it, or a number of seconds.
    pub fn duration(&self, key: &'a str) -> Result<Option<Duration>> {
        self.get(key, "a duration of at most a year, such as \"500ms\"", |value| {
            let seconds = |seconds| Duration::try_from_secs_f64(seconds).ok();
            let duration = match value.as_str() {
                Some("") => Some(Duration::ZERO),
                Some(text) => text.parse().map_or_else(|_| humantime::parse_duration(text).ok(), seconds),
                None => seconds(number(value)?),
            };
            duration.filter(|duration| *duration <= MAX_DURATION)
        })
    }

    pub fn addresses(&self, key: &'a str) -> Result<Option<Vec<u16>>> {
        self.get(key, "a list of addresses from 0 to 65535", |value| {
            value.as_array()?.iter().map(|address| integer(address.get_ref())?.try_into().ok()).collect()
        })
    }

    pub fn strings(&self, key: &'a str) -> Result<Vec<&'a str>> {
        let strings =
            |value: &'a DeValue<'a>| value.as_array()?.iter().map(|item| item.get_ref().as_str()).collect();
        Ok(self.get(key, "a list of strings", strings)?.unwrap_or_default())
    }

    /// The table of a key; an empty one if the key is missing.
    pub fn section(&self, key: &'a str) -> Result<Self> {
        static EMPTY: std::sync::LazyLock<DeTable<'static>> = std::sync::LazyLock::new(DeTable::new);
        let Some(value) = self.value(key) else { return Ok(Self::new(self.file, &EMPTY, self.offset)) };
        self.child(value).ok_or_else(|| self.about(key, "must be a table"))
    }

    /// The tables of an array, or a single table.
    pub fn sections(&self, key: &'a str) -> Result<Vec<Self>> {
        let Some(value) = self.value(key) else { return Ok(Vec::new()) };
        let items = value.get_ref().as_array().map_or(std::slice::from_ref(value), |items| items);
        let sections: Option<_> = items.iter().map(|item| self.child(item)).collect();
        sections.ok_or_else(|| self.about(key, "must be a list of tables"))
    }

    fn child(&self, value: &'a Spanned<DeValue<'a>>) -> Option<Self> {
        Some(Self::new(self.file, value.get_ref().as_table()?, value.span().start))
    }

    pub fn tags(&self, key: &'a str) -> Result<Tags> {
        let section = self.section(key)?;
        let tag = |key| Ok((str::to_owned(key), section.string(key)?.unwrap_or_default().to_owned()));
        section.unread().into_iter().map(tag).collect()
    }

    pub fn unread(&self) -> Vec<&'a str> {
        let read = self.read.borrow();
        self.table.keys().map(|key| key.get_ref().as_ref()).filter(|key| !read.contains(key)).collect()
    }

    /// Refuses a key that was not read.
    pub fn finish(&self) -> Result<()> {
        self.unread().first().map_or(Ok(()), |key| Err(self.about(key, "is not a known key here")))
    }
}

fn integer(value: &DeValue<'_>) -> Option<i64> {
    value.as_integer().and_then(|number| i64::from_str_radix(number.as_str(), number.radix()).ok())
}

fn number(value: &DeValue<'_>) -> Option<f64> {
    let float = || value.as_float()?.as_str().parse().ok().filter(|number: &f64| number.is_finite());
    integer(value).map(|number| number as f64).or_else(float)
}
