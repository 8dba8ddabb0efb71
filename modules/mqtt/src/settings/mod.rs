//! Loads the configuration with the files that it names, and falls back on their last valid versions.
//!
//! A start and an edit take the same path, so they end in the same state. The configuration, each password file, each ACL
//! and each set of certificates fall back separately: a typo in one does not keep a revoked password alive in another.

mod source;
#[cfg(test)]
mod tests;
mod tls;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sampan_files::{Backup, Policy};
use sampan_guest::problems::{Cause, Problem};

pub use self::source::Source;
pub use self::tls::{BridgeTls, ListenerTls};
use crate::access::{Access, Acl, Passwords};
use crate::config::{Bridge, Config, Listener, Protocol};
use crate::files::{Contents, Files, Watch};

/// The name of the copy in the data directory.
const COPY: &str = "last-valid";
const CONFIGURATION: &str = "configuration";
/// Each attempt to write the copy may wear the flash of a full volume. The number of its files has no limit.
const BACKUP: Policy =
    Policy { subject: CONFIGURATION, retry_pause: Duration::from_mins(5), max_bytes: u64::MAX };

pub struct Settings {
    pub config: Config,
    /// For each listener.
    pub access: Vec<Access>,
    pub listeners: Vec<Option<ListenerTls>>,
    /// For each bridge.
    pub bridges: Vec<Option<BridgeTls>>,
    pub report: Report,
    /// The files from which they were made.
    pub contents: Contents,
}

/// What is wrong with settings that are in use.
#[derive(Default)]
pub struct Report {
    pub warnings: Vec<String>,
    /// Refused edits, and mistakes that leave a bridge or all clients without service. The pod counts as not ready.
    pub errors: Vec<String>,
    /// Mistakes that cost only a part of the service. A site may have run with them for years, so they stop no Release.
    pub faults: Vec<String>,
}

/// Checks a configuration against its container.
pub type Check = fn(&Config) -> Result<(), String>;

pub struct Loader {
    source: Source,
    check: Check,
    /// The temporary directory, where the last valid certificates are put while they are in use.
    scratch: PathBuf,
    last_valid: Contents,
    /// The copy of `last_valid`.
    backup: Option<Backup>,
    watch: Watch,
}

/// Whether a part is fatal that the broker can run without: a file of a bridge or of a WebSocket listener, a password file
/// without an entry, or a misspelt option.
#[derive(Clone, Copy, PartialEq)]
enum Demand {
    AllFiles,
    EssentialFiles,
}

/// Settings that are being put together.
struct Draft {
    demand: Demand,
    report: Report,
    contents: Contents,
}

impl Report {
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        let errors = self.errors.iter().map(|error| (Cause::Settings, error));
        let faults = self.faults.iter().map(|fault| (Cause::Other, fault));
        errors.chain(faults).map(|(cause, message)| Problem::new("InvalidConfiguration", cause, message))
    }

    /// Listeners share files, whose mistakes are told once.
    fn add_error(&mut self, error: String) {
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    fn add_fault(&mut self, fault: String) {
        if !self.faults.contains(&fault) {
            self.faults.push(fault);
        }
    }

    fn add_refusal(&mut self, error: &str) {
        self.add_error(format!("{error}; the last valid version stays in use"));
    }
}

impl Loader {
    /// Takes the first copy that the data directories have. The one that the configuration names is tried first.
    pub fn new(source: Source, check: Check, scratch: PathBuf, directories: &[PathBuf]) -> Self {
        let mut loader = Self {
            source,
            check,
            scratch,
            last_valid: Contents::default(),
            backup: None,
            watch: Watch::default(),
        };
        let named = loader.source.persistence_location();
        for directory in [&named].into_iter().chain(directories) {
            let mut backup = Backup::new(directory.join(COPY), BACKUP);
            // A script on the same volume has a directory of that name.
            if !backup.path.is_dir()
                && let Some(contents) = backup.read(|bytes| Contents::decode(&bytes), Instant::now())
            {
                loader.last_valid = contents;
                loader.backup = Some(backup);
                break;
            }
        }
        loader
    }

    /// Whether a file differs from what the last [`Loader::load`] has found.
    pub fn has_changed(&self) -> bool {
        self.watch.has_changed()
    }

    /// The present settings, with the last valid version of each invalid part.
    pub fn load(&mut self) -> Result<Settings, String> {
        self.watch = Watch::default();
        self.assemble(Files::on_disk(CONFIGURATION), Demand::AllFiles).or_else(|error| {
            self.load_last_valid(&error)
                .or_else(|_| self.assemble(Files::on_disk(CONFIGURATION), Demand::EssentialFiles))
        })
    }

    /// The last valid settings, for a configuration with which the broker has failed to start. If that is the last valid
    /// one itself, no edit is to blame, and the error stands.
    pub fn fall_back(&mut self, failed: &Config, error: String) -> Result<Settings, String> {
        let former = self.load_last_valid(&error)?;
        if former.config == *failed { Err(error) } else { Ok(former) }
    }

    /// The settings with the last valid configuration, because the present one has this error.
    fn load_last_valid(&mut self, error: &str) -> Result<Settings, String> {
        let files = Files::in_copy(CONFIGURATION, &self.last_valid);
        let mut settings = self.assemble(files, Demand::EssentialFiles).map_err(|_| error.to_owned())?;
        settings.report.errors.retain(|other| other != error);
        settings.report.add_refusal(error);
        // The refused edit is the news.
        settings.report.errors.rotate_right(1);
        Ok(settings)
    }

    /// Makes files the last valid ones, once they are in use, and keeps their copy in a directory.
    pub fn adopt(&mut self, contents: Contents, directory: &Path, now: Instant) {
        self.last_valid = contents;
        let former = self.backup.replace(Backup::new(directory.join(COPY), BACKUP));
        self.store(now);
        if let Some(former) = former.filter(|former| former.path != directory.join(COPY)) {
            former.remove();
        }
    }

    /// Writes a missing copy if that is due, and returns the problem while it is still missing.
    pub fn check_copy(&mut self, now: Instant) -> Option<Problem> {
        if self.backup.as_ref()?.is_retry_due(now) {
            self.store(now);
        }
        // Without a volume there is nothing to lose: the copy would not outlive the pod anyway.
        self.backup.as_ref().filter(|backup| backup.path.parent() != Some(&self.scratch))?.write_problem()
    }

    /// A copy that is out of date is removed, since it may give more access.
    fn store(&mut self, now: Instant) {
        if let Some(backup) = &mut self.backup
            && !backup.write(&self.last_valid.encode(), now)
        {
            backup.remove();
        }
    }

    fn assemble(&mut self, files: Files, demand: Demand) -> Result<Settings, String> {
        let (config, parser) = self.source.parse(files);
        self.watch.extend(parser.files.watch);
        // A misspelt line explains why a bridge lacks its `address` or `topic`.
        let mut config = config.map_err(|error| match parser.misspelt.first() {
            Some((_, mistake)) => format!("{error}; {mistake}"),
            None => error,
        })?;
        (self.check)(&config)?;
        let report = Report { warnings: parser.warnings, errors: Vec::new(), faults: parser.faults };
        let mut draft = Draft { demand, report, contents: parser.files.seen };
        // A file with a misspelt option works in part. That is better than no broker, but it replaces no valid file.
        for (name, mistake) in parser.misspelt {
            if !self.do_without(&mut draft, &format!("option {name}")) {
                return Err(mistake);
            }
            draft.report.add_fault(format!("{mistake}; it is ignored"));
        }
        let mut closed = parser.closed;
        let mut access = Vec::new();
        let mut listeners = Vec::new();
        for listener in std::mem::take(&mut config.listeners) {
            match self.listener(&mut draft, &listener) {
                Ok(None) => {}
                Ok(Some((rules, tls))) => {
                    access.push(rules);
                    listeners.push(tls);
                    config.listeners.push(listener);
                }
                Err(why) if listener.protocol == Protocol::WebSocket => closed.push((listener.port, why)),
                Err(why) => return Err(why),
            }
        }
        if config.listeners.is_empty()
            && let Some(error) = draft.report.errors.last()
        {
            return Err(error.clone());
        }
        // So does one with a mistake in a WebSocket listener, beside a listener that works.
        for (port, why) in closed {
            if config.listeners.is_empty() || !self.do_without(&mut draft, &format!("websocket {port}")) {
                return Err(format!("listener {port}: {why}"));
            }
            draft.report.add_fault(format!("listener {port} stays closed: {why}"));
        }
        let bridges = config.bridges.iter().map(|bridge| self.bridge(&mut draft, bridge));
        let bridges = bridges.collect::<Result<_, _>>()?;
        let mut report = draft.report;
        if !config.listeners.iter().zip(&access).any(|(listener, rules)| admits_somebody(listener, rules)) {
            report.errors.append(&mut report.faults);
        }
        Ok(Settings { config, access, listeners, bridges, report, contents: draft.contents })
    }

    /// Whether the draft may do without a part, which it then records. What the last valid settings have lacked too is no
    /// reason to refuse an edit.
    fn do_without(&self, draft: &mut Draft, part: &str) -> bool {
        let is_allowed = draft.demand == Demand::EssentialFiles || self.last_valid.lacks(part);
        if is_allowed {
            draft.contents.note_lacking(part);
        }
        is_allowed
    }

    /// `None` if the listener stays closed.
    fn listener(
        &mut self,
        draft: &mut Draft,
        listener: &Listener,
    ) -> Result<Option<(Access, Option<ListenerTls>)>, String> {
        let access = self.access(draft, listener)?;
        let scratch = self.scratch.clone();
        let part = tls::listener_part(listener);
        let error = match self.part(draft, &part, |files| ListenerTls::load(listener, files, &scratch)) {
            Ok(tls) => return Ok(Some((access, tls))),
            Err(error) => error,
        };
        // The copy has no private keys. A bad edit of one must not stop the other listeners at the next power cut.
        let Some(former) = self.last_valid.of_part(&part) else { return Err(error) };
        draft.contents.extend(former);
        draft.report.add_error(format!("listener {} stays closed: {error}", listener.port));
        Ok(None)
    }

    fn bridge(&mut self, draft: &mut Draft, bridge: &Bridge) -> Result<Option<BridgeTls>, String> {
        let scratch = self.scratch.clone();
        let part = tls::bridge_part(bridge);
        match self.part(draft, &part, |files| BridgeTls::load(bridge, files, &scratch)) {
            Err(error) if self.do_without(draft, &part) => {
                draft.report.add_error(error);
                Ok(Some(BridgeTls::unchecked(bridge)))
            }
            other => other,
        }
    }

    fn access(&mut self, draft: &mut Draft, listener: &Listener) -> Result<Access, String> {
        let security = &listener.security;
        let mut passwords = security.login.as_ref().map(|(user, password)| Passwords::single(user, password));
        if let Some(file) = &security.password_file {
            let strictly = |files: &mut Files| Passwords::check(file, &files.text(file)?);
            let (valid, skipped) = match self.part(draft, "passwords", strictly) {
                Err(_) if self.do_without(draft, &format!("passwords {}", file.display())) => {
                    self.part(draft, "passwords", |files| Ok(Passwords::parse(&files.text(file)?)))?
                }
                other => other?,
            };
            let mut skipped = skipped.iter().map(|why| format!("{}:{why}", file.display()));
            // The first line stands for all, which the log has.
            if let Some(first) = skipped.next() {
                draft.report.add_fault(first);
            }
            draft.report.warnings.extend(skipped);
            passwords = Some(valid);
        }
        let mut acl = None;
        if let Some(file) = &security.acl_file {
            let read = |files: &mut Files| {
                Acl::parse(&files.text(file)?).map_err(|why| format!("{}:{why}", file.display()))
            };
            acl = Some(self.part(draft, "acl", read)?);
        }
        Ok(Access { allow_anonymous: security.allow_anonymous == Some(true), passwords, acl })
    }

    /// Reads one part from the disk, or else from the copy. The error is that of the disk's version.
    fn part<T>(
        &mut self,
        draft: &mut Draft,
        name: &str,
        read: impl Fn(&mut Files) -> Result<T, String>,
    ) -> Result<T, String> {
        let mut files = Files::on_disk(name);
        let present = read(&mut files);
        self.watch.extend(std::mem::take(&mut files.watch));
        let value = match present {
            Ok(value) => value,
            Err(error) => {
                files = Files::in_copy(name, &self.last_valid);
                let Ok(value) = read(&mut files) else { return Err(error) };
                draft.report.add_refusal(&error);
                value
            }
        };
        draft.contents.extend(files.seen);
        Ok(value)
    }
}

fn admits_somebody(listener: &Listener, access: &Access) -> bool {
    let has_users = access.passwords.as_ref().is_some_and(|passwords| !passwords.is_empty());
    has_users || access.allow_anonymous || listener.tls.use_identity_as_username
}
