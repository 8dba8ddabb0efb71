//! Loads the configuration with the files that it names, and falls back on their last valid versions.
//!
//! A start and an edit take the same path, so they end in the same state. The configuration, each password file, each ACL
//! and each set of certificates fall back separately: a typo in one does not keep a revoked password alive in another.

mod source;
#[cfg(test)]
mod tests;
mod tls;

use std::io;
use std::path::{Path, PathBuf};

use sampan_guest::mirrored;
use sampan_guest::problems::{Cause, Problem};

pub use self::source::Source;
pub use self::tls::{BridgeTls, ListenerTls};
use crate::access::{Access, Acl, Passwords};
use crate::config::{Config, Listener};
use crate::files::{Contents, Files, Watch};

/// The name of the copy in the data directory.
const COPY: &str = "last-valid";
const CONFIGURATION: &str = "configuration";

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
    /// Refused edits, and mistakes that cost service.
    pub errors: Vec<String>,
}

/// Checks a configuration against its container.
pub type Check = fn(&Config) -> Result<(), String>;

pub struct Loader {
    source: Source,
    check: Check,
    /// Where the last valid certificates are put while they are in use.
    scratch: PathBuf,
    last_valid: Contents,
    /// The directory whose copy has `last_valid`.
    stored_in: Option<PathBuf>,
    watch: Watch,
}

/// Whether a file is fatal that the broker can run without: one of a bridge, or a password file without an entry.
#[derive(Clone, Copy, PartialEq)]
enum Demand {
    AllFiles,
    EssentialFiles,
}

/// Settings that are being put together.
#[derive(Default)]
struct Draft {
    report: Report,
    contents: Contents,
}

impl Report {
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        self.errors.iter().map(|error| Problem::new("InvalidConfiguration", Cause::Settings, error))
    }

    /// Listeners share files, whose mistakes are told once.
    fn add_error(&mut self, error: String) {
        if !self.errors.contains(&error) {
            self.errors.push(error);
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
            stored_in: None,
            watch: Watch::default(),
        };
        let named = loader.source.persistence_location();
        for directory in [&named].into_iter().chain(directories) {
            if let Ok(Some(bytes)) = mirrored::read(&directory.join(COPY))
                && let Some(contents) = Contents::decode(&bytes)
            {
                loader.last_valid = contents;
                loader.stored_in = Some(directory.clone());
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

    /// The settings with the last valid configuration, because the present one has this error.
    pub fn load_last_valid(&mut self, error: &str) -> Result<Settings, String> {
        let files = Files::in_copy(CONFIGURATION, &self.last_valid);
        let mut settings = self.assemble(files, Demand::EssentialFiles).map_err(|_| error.to_owned())?;
        settings.report.errors.retain(|other| other != error);
        settings.report.add_refusal(error);
        // The refused edit is the news.
        settings.report.errors.rotate_right(1);
        Ok(settings)
    }

    /// Makes files the last valid ones, once they are in use. [`Loader::store`] must follow.
    pub fn adopt(&mut self, contents: Contents) {
        self.last_valid = contents;
    }

    /// Writes the copy of the last valid files. A copy that is out of date is removed, since it may give more access.
    pub fn store(&mut self, directory: &Path) -> io::Result<()> {
        let written = mirrored::write(&directory.join(COPY), &self.last_valid.encode());
        if written.is_err() {
            remove_copy(directory);
        }
        if let Some(former) = self.stored_in.replace(directory.to_owned())
            && former != directory
        {
            remove_copy(&former);
        }
        written
    }

    fn assemble(&mut self, files: Files, demand: Demand) -> Result<Settings, String> {
        let (config, parser) = self.source.parse(files);
        self.watch.extend(parser.files.watch);
        let config = config?;
        (self.check)(&config)?;
        let report = Report { warnings: parser.warnings, errors: parser.faults };
        let mut draft = Draft { report, contents: parser.files.seen };
        let scratch = self.scratch.clone();
        let mut access = Vec::new();
        let mut listeners = Vec::new();
        for listener in &config.listeners {
            access.push(self.access(&mut draft, listener, demand)?);
            let part = tls::listener_part(listener);
            listeners
                .push(self.part(&mut draft, &part, |files| ListenerTls::load(listener, files, &scratch))?);
        }
        let mut bridges = Vec::new();
        for bridge in &config.bridges {
            let part = tls::bridge_part(bridge);
            bridges.push(
                match self.part(&mut draft, &part, |files| BridgeTls::load(bridge, files, &scratch)) {
                    Err(error) if demand == Demand::EssentialFiles => {
                        draft.report.add_error(error);
                        Some(BridgeTls::unchecked(bridge))
                    }
                    other => other?,
                },
            );
        }
        Ok(Settings { config, access, listeners, bridges, report: draft.report, contents: draft.contents })
    }

    fn access(&mut self, draft: &mut Draft, listener: &Listener, demand: Demand) -> Result<Access, String> {
        let security = &listener.security;
        let mut passwords = security.login.as_ref().map(|(user, password)| Passwords::single(user, password));
        if let Some(file) = &security.password_file {
            let strictly = |files: &mut Files| Passwords::check(file, &files.text(file)?);
            let (valid, skipped) = match self.part(draft, "passwords", strictly) {
                Err(_) if demand == Demand::EssentialFiles => {
                    self.part(draft, "passwords", |files| Ok(Passwords::parse(&files.text(file)?)))?
                }
                other => other?,
            };
            // The first line stands for all, which the log has.
            if let Some(why) = skipped.first() {
                draft.report.add_error(format!("{}:{why}", file.display()));
            }
            draft
                .report
                .warnings
                .extend(skipped.iter().skip(1).map(|why| format!("{}:{why}", file.display())));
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

fn remove_copy(directory: &Path) {
    let file = directory.join(COPY);
    _ = std::fs::remove_file(file.with_added_extension("copy"));
    _ = std::fs::remove_file(file);
}
