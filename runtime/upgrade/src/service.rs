//! The record of how a server or agent was last started, with which a new binary is checked even while it is stopped.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Stands for secrets, which the checks do not need.
const REDACTED: &str = "redacted";

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    /// The path by which the init system starts it.
    pub(crate) installed: PathBuf,
    pub(crate) version: String,
    /// The newest level that it supports.
    pub(crate) level: u16,
    /// Its arguments, from `server` or `agent` on.
    pub(crate) arguments: Vec<String>,
    /// The environment variables that stand for options.
    pub(crate) environment: Vec<(String, String)>,
    pub(crate) working_directory: PathBuf,
}

impl Service {
    /// Describes this process.
    #[must_use]
    pub fn of_this_process(installed: PathBuf, version: &str, level: u16) -> Self {
        let arguments = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
        let environment = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok().filter(|name| name.starts_with("SAMPAN_"))?;
            let value = if is_secret(&name) { REDACTED.to_owned() } else { value.into_string().ok()? };
            Some((name, value))
        });
        Self {
            installed,
            version: version.to_owned(),
            level,
            arguments: redact(arguments),
            environment: environment.collect(),
            working_directory: std::env::current_dir().unwrap_or_default(),
        }
    }

    pub(crate) fn is_server(&self) -> bool {
        self.arguments.first().is_some_and(|command| command == "server")
    }
}

/// Whether the value of an option or variable is a secret.
fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('_', "-");
    name == "-t" || ["-token", "-secret-key", "-password"].iter().any(|end| name.ends_with(end))
}

fn redact(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut follows = false;
    let redact = |word: String| {
        if std::mem::take(&mut follows) {
            return REDACTED.to_owned();
        }
        match word.split_once('=') {
            Some((name, _)) if name.starts_with("--") && is_secret(name) => format!("{name}={REDACTED}"),
            _ if word.starts_with("-t") && word.len() > 2 => format!("-t{REDACTED}"),
            Some(_) => word,
            None => {
                follows = word.starts_with('-') && is_secret(&word);
                word
            }
        }
    };
    arguments.map(redact).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_recorded() {
        let line = "agent --token X -t X -tX --token=X --snapshot-s3-secret-key X --token-file /f --node-name my-token -d /d";
        assert_eq!(redact(line.split(' ').map(String::from)).join(" "), line.replace('X', REDACTED));
        assert!(is_secret("SAMPAN_TOKEN") && !is_secret("SAMPAN_TOKEN_FILE"));
    }
}
