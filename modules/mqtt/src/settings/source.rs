//! Finds the configuration by the arguments, and the login in the environment.

use std::path::{Path, PathBuf};

use crate::config::{Config, Parser};
use crate::files::Files;

const DEFAULT_FILE: &str = "/mosquitto/config/mosquitto.conf";
/// Mosquitto's image has this file, with this effect.
const OPEN_FILE: (&str, &str) = ("/mosquitto-no-auth.conf", "listener 1883\nallow_anonymous true");
const USAGE: &str = "usage: mqtt [-c FILE]";

/// The file that `-c` names.
pub struct Source(Option<PathBuf>);

impl Source {
    pub fn from_arguments(arguments: &[String]) -> Result<Self, String> {
        let words: Vec<_> = arguments.iter().map(String::as_str).collect();
        // In Mosquitto's image the arguments begin with the program's name.
        let is_program = |word: &&str| word.rsplit('/').next() == Some("mosquitto");
        match words.split_first().filter(|(first, _)| is_program(first)).map_or(&words[..], |(_, rest)| rest)
        {
            [] => Ok(Self(None)),
            ["-c" | "--config-file", file] => Ok(Self(Some(file.into()))),
            _ => Err(format!("invalid arguments {words:?}; {USAGE}")),
        }
    }

    /// The configuration or what is wrong with it, and the parser with its warnings and the files that it has read.
    pub(super) fn parse(&self, files: Files) -> (Result<Config, String>, Parser) {
        let mut parser = Parser::new();
        parser.files = files;
        let default = Path::new(DEFAULT_FILE);
        let read = match &self.0 {
            Some(file) if file == Path::new(OPEN_FILE.0) && !file.exists() => {
                parser.parse(OPEN_FILE.0, OPEN_FILE.1, 0)
            }
            Some(file) => parser.read(file, 0),
            // A mounted directory without the file is a mistake, not a wish for the defaults.
            None if default.parent().is_some_and(Path::exists) => parser.read(default, 0),
            None => Ok(()),
        };
        (read.and_then(|()| parser.finish(login()?.as_ref())), parser)
    }

    /// The data directory that the configuration names, also if it is invalid.
    pub(super) fn persistence_location(&self) -> PathBuf {
        self.parse(Files::default()).1.persistence_location().to_owned()
    }
}

fn login() -> Result<Option<(String, String)>, String> {
    let variable =
        |name| std::env::var(name).ok().map(|value| value.trim_end_matches(['\r', '\n']).to_owned());
    match (variable("MQTT_USERNAME"), variable("MQTT_PASSWORD")) {
        (None, None) => Ok(None),
        (Some(user), Some(password)) if !user.is_empty() && !password.is_empty() => {
            Ok(Some((user, password)))
        }
        _ => Err("MQTT_USERNAME and MQTT_PASSWORD must both be set, and not be empty".to_owned()),
    }
}
