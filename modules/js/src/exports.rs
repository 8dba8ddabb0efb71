//! What the main module of a script exports, and the checks that need no broker and no port.

use sampan_guest::mqtt::Message;
use sampan_guest::mqtt::wire::topic;

use crate::cron::Schedule;
use crate::engine::{Arguments, Plain};
use crate::source::Source;
use crate::zone::Zones;

#[derive(Default)]
pub struct Exports {
    pub filters: Vec<String>,
    pub schedules: Vec<(String, Schedule)>,
    pub has_http: bool,
    /// The names of the exports that have no meaning.
    pub unknown: Vec<String>,
    pub presence: Presence,
}

/// The messages that tell other clients whether the script is connected.
#[derive(Clone, Default)]
pub struct Presence {
    pub will: Option<Message>,
    /// It is published on each connection.
    pub birth: Option<Message>,
}

impl Exports {
    pub fn has_handlers(&self) -> bool {
        self.has_http || !self.filters.is_empty() || !self.schedules.is_empty()
    }

    /// Finds a misspelling of a handler that the script lacks. As an edit, it would end the subscriptions or close the port
    /// of the version before.
    pub fn check_spelling(&self) -> Result<(), String> {
        let handlers = [
            ("messages", !self.filters.is_empty(), 2),
            ("schedules", !self.schedules.is_empty(), 2),
            ("http", self.has_http, 1),
        ];
        for (handler, is_exported, max_edits) in handlers {
            let is_misspelling =
                |name: &&String| strsim::osa_distance(&name.to_lowercase(), handler) <= max_edits;
            if !is_exported && let Some(name) = self.unknown.iter().find(is_misspelling) {
                return Err(format!("the export {name:?} is not a handler; did you mean {handler:?}?"));
            }
        }
        Ok(())
    }

    /// Finds an export of a project without handlers that was meant to be called.
    pub fn check_job(&self) -> Result<(), String> {
        self.check_spelling()?;
        match self.unknown.iter().find(|name| ["default", "fetch", "handler", "run"].contains(&name.as_str()))
        {
            Some(name) => Err(format!(
                "nothing calls the export {name:?}: a job works at its top level, and a server exports default {{ fetch }}, messages or schedules"
            )),
            None => Ok(()),
        }
    }

    /// Checks the result of the call `load`.
    pub fn read(
        values: Vec<Plain>,
        source: &Source,
        zones: &Zones,
        unix_seconds: u64,
    ) -> Result<Self, String> {
        let mut values = Arguments(values.into_iter());
        let filters = values.texts()?;
        if let Some(filter) =
            filters.iter().find(|filter| !topic::is_filter(filter) || filter.starts_with("$share/"))
        {
            let line = source.show_string(filter);
            return Err(format!("invalid topic filter \"{filter}\" in the export \"messages\"{line}"));
        }
        let mut schedules = Vec::new();
        for expression in values.texts()? {
            let invalid = |why: &str| {
                format!("invalid schedule \"{expression}\": {why}{}", source.show_string(&expression))
            };
            let schedule = Schedule::parse(&expression, zones).map_err(|why| invalid(&why))?;
            schedule.next(unix_seconds).ok_or_else(|| invalid("no date matches it"))?;
            schedules.push((expression, schedule));
        }
        let has_http = values.integer()? != 0;
        let unknown = values.texts()?;
        let mut message = |name| {
            values.optional(Arguments::message).map_err(|why| format!("invalid export \"{name}\": {why}"))
        };
        let presence = Presence { will: message("will")?, birth: message("birth")? };
        Ok(Self { filters, schedules, has_http, unknown, presence })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_with_an_entry_point_that_nothing_calls_is_refused() {
        for (name, is_valid) in
            [("run", false), ("default", false), ("mesages", false), ("parseReport", true)]
        {
            let exports = Exports { unknown: vec![name.to_owned()], ..Exports::default() };
            assert_eq!(exports.check_job().is_ok(), is_valid, "{name}");
        }
    }

    #[test]
    fn only_a_misspelling_of_a_missing_handler_is_refused() {
        for (name, has_http, is_valid) in
            [("mesages", true, false), ("htp", false, false), ("htp", true, true), ("html", false, true)]
        {
            let exports = Exports { unknown: vec![name.to_owned()], has_http, ..Exports::default() };
            assert_eq!(exports.check_spelling().is_ok(), is_valid, "{name}");
        }
    }
}
