//! The end of a candidate's top level: it becomes the current version, in the state that a restart would give, or is refused.

use std::io;
use std::time::Instant;

use log::{error, info, warn};

use super::failures::Failures;
use super::{App, Call, requests, unix_time};
use crate::engine::{Mode, Plain};
use crate::exports::Exports;
use crate::versions::Blame;

impl App {
    pub(super) fn finish_loading(
        &mut self,
        result: Result<Vec<Plain>, String>,
        now: Instant,
    ) -> io::Result<()> {
        self.next_report = now;
        let prepared = match result {
            Ok(values) => self.prepare(values),
            Err(why) => Err((self.blame(&why), why)),
        };
        match prepared {
            Ok(exports) => self.accept(exports, now)?,
            Err((_, why)) if self.limits.mode == Mode::Project => {
                error!(target: "js", "{why}");
                self.exit_code = Some(1);
            }
            Err((blame, why)) => self.versions.reject(&why, blame, now),
        }
        Ok(())
    }

    /// Whose fault it is that the candidate's top level has failed with this error.
    fn blame(&self, error: &str) -> Blame {
        let Some(candidate) = &self.versions.candidate else { return Blame::Files };
        let is_waiting = self.channels.is_opening(candidate.id);
        let has_timed_out = error.contains("SAMPAN_JS_TIMEOUT");
        let obstacle = if is_waiting && has_timed_out { Some(Blame::Peer) } else { self.load_obstacle };
        // A mistyped name is the script's fault, also after a request has failed.
        if let Some(blame) = obstacle
            && !error.starts_with("ReferenceError")
        {
            return blame;
        }
        // A busy node can make a top level too slow, and the version before it takes a part of the heap.
        let has_met_limit =
            has_timed_out || error.contains("SAMPAN_JS_BUSY_TIMEOUT") || error.contains("out of memory");
        if candidate.script.has_used_surroundings() || has_met_limit {
            Blame::Surroundings
        } else {
            Blame::Files
        }
    }

    /// Checks that the container can serve a candidate's exports, and opens the port for it.
    fn prepare(&mut self, values: Vec<Plain>) -> Result<Exports, (Blame, String)> {
        // Exports may be computed from the configuration.
        let exports = self.read_exports(values).map_err(|why| {
            let mut candidate = self.versions.candidate.iter();
            let may_change = candidate.any(|version| version.script.has_used_surroundings());
            (if may_change { Blame::Surroundings } else { Blame::Files }, why)
        })?;
        if exports.has_http {
            let failed = |why| {
                (
                    Blame::Surroundings,
                    format!("failed to listen on port {} (SAMPAN_JS_PORT): {why}", self.port),
                )
            };
            // A server that has stopped listening may still have responses to send.
            let server = self.server.get_or_insert_with(|| requests::server(&self.limits));
            if server.listeners.is_empty() {
                server.listeners = sampan_http::listen(None, self.port).map_err(failed)?;
            }
        }
        Ok(exports)
    }

    fn read_exports(&mut self, values: Vec<Plain>) -> Result<Exports, String> {
        let source = self.versions.candidate.as_ref().ok_or("no version is loading")?.script.source();
        let exports = Exports::read(values, &source, &self.versions.zones, unix_time().as_secs())?;
        // Such a project would end at once, as a job that has succeeded.
        if self.limits.mode == Mode::Project && !exports.has_handlers() {
            exports.check_job()?;
        }
        // Such a script works in part. That is better than none, but worse than a valid one, whose subscriptions it would end.
        if let Err(mistake) = exports.check_spelling()
            && self.versions.current.is_some()
            && self.exports.check_spelling().is_ok()
            && self.versions.is_edit(&source, Instant::now())
        {
            return Err(mistake);
        }
        if !exports.filters.is_empty()
            && !self.broker.as_ref().is_some_and(|broker| broker.settings.has_session)
        {
            return Err(
                "the export \"messages\" needs the variables SAMPAN_MQTT_BROKER and SAMPAN_MQTT_CLIENT_ID"
                    .into(),
            );
        }
        match &self.broker {
            Some(broker) => broker.check(&exports.presence)?,
            None if exports.presence.will.is_some() || exports.presence.birth.is_some() => {
                return Err("the exports \"will\" and \"birth\" need the variable SAMPAN_MQTT_BROKER".into());
            }
            None => {}
        }
        Ok(exports)
    }

    fn accept(&mut self, exports: Exports, now: Instant) -> io::Result<()> {
        if self.versions.current.is_some() {
            self.call(Call::Stop, "stop", vec![Plain::flag(false)]);
        }
        let is_edit = self.versions.accept(now);
        self.log_exports(&exports);
        let earlier = |expression: &String| {
            let mut schedules = self.exports.schedules.iter().zip(&self.due);
            schedules.find(|((other, _), _)| other == expression).and_then(|(_, due)| *due)
        };
        let time = unix_time().as_secs();
        self.due = exports
            .schedules
            .iter()
            .map(|(expression, schedule)| schedule.due(earlier(expression), time))
            .collect();
        self.exports = exports;
        self.failures = Failures::default();
        if let Some(broker) = &mut self.broker {
            broker.received = 0;
        }
        if (self.volume.is_some() && self.limits.mode == Mode::Script) || !self.exports.filters.is_empty() {
            self.declare_data();
        }
        if !self.exports.has_http
            && let Some(server) = &mut self.server
        {
            server.listeners.clear();
        }
        let Some(broker) = &mut self.broker else { return Ok(()) };
        if is_edit {
            broker.inbox.forgive(now);
        }
        broker.adopt(&self.exports.filters, self.exports.presence.clone())
    }

    fn log_exports(&self, exports: &Exports) {
        // A project's log is its own, and its exports may be for its tests.
        if self.limits.mode == Mode::Project {
            return;
        }
        let filters = exports.filters.len();
        let schedules = exports.schedules.len();
        let http = if exports.has_http { format!("port {}", self.port) } else { "none".to_owned() };
        info!(target: "js", "loaded {}: topic filters: {filters}, schedules: {schedules}, HTTP: {http}", self.versions.file);
        for name in &exports.unknown {
            warn!(target: "js", "the export {name:?} is not a handler, and is ignored: expected messages, schedules, http, will or birth");
        }
        if !exports.has_handlers() {
            warn!(target: "js", "the script exports no handler: expected messages, schedules or http");
        }
    }
}
