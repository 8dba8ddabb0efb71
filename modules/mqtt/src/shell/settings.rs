//! Finds and loads the configuration with its files, and notices when they change.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use sampan_guest::net::{ClientCertificates, ServerTls, Tls, TlsAcceptor};

use crate::access::Access;
use crate::config::{Bridge, Config, Listener, Parser};

const DEFAULT_FILE: &str = "/mosquitto/config/mosquitto.conf";
/// Mosquitto's image has this file, with this effect.
const OPEN_FILE: (&str, &str) = ("/mosquitto-no-auth.conf", "listener 1883\nallow_anonymous true");
const USAGE: &str = "usage: mqtt [-c FILE]";

/// The file that `-c` names.
pub struct Source(Option<PathBuf>);

pub struct Settings {
    pub config: Config,
    pub access: Vec<Access>,
    pub acceptors: Vec<Option<TlsAcceptor>>,
    /// The files of passwords and ACLs as they were before they were read.
    pub access_files: Watch,
    pub warnings: Vec<String>,
}

/// Files, with their lengths and times when they were last looked at.
pub struct Watch(Vec<(PathBuf, Option<(u64, SystemTime)>)>);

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
    pub fn parse(&self) -> (Result<Config, String>, Parser) {
        let (mut parser, default) = (Parser::new(), Path::new(DEFAULT_FILE));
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

impl Settings {
    pub fn load(source: &Source) -> Result<Self, String> {
        let (config, parser) = source.parse();
        Self::of(config?, parser.warnings)
    }

    /// Reads the files that a configuration names.
    pub fn of(config: Config, mut warnings: Vec<String>) -> Result<Self, String> {
        let security = config.listeners.iter().map(|listener| &listener.security);
        let access_files =
            Watch::new(security.flat_map(|one| [&one.password_file, &one.acl_file]).flatten().cloned());
        let access = config
            .listeners
            .iter()
            .map(|listener| Access::load(listener, &mut warnings))
            .collect::<Result<_, _>>()?;
        let acceptors = config.listeners.iter().map(acceptor).collect::<Result<_, _>>()?;
        warnings.dedup();
        Ok(Self { config, access, acceptors, access_files, warnings })
    }
}

fn acceptor(listener: &Listener) -> Result<Option<TlsAcceptor>, String> {
    let Some((certificate, key)) = listener.tls.certificate.as_ref().zip(listener.tls.key.as_ref()) else {
        return Ok(None);
    };
    let mut tls = ServerTls::new(certificate, key);
    tls.tls13_only = listener.tls.tls13_only;
    if let Some(ca) = listener.tls.ca.clone().filter(|_| listener.tls.require_certificate) {
        tls.client_certificates = ClientCertificates::Required(ca);
    }
    TlsAcceptor::new(tls).map(Some).map_err(|error| format!("listener {}: {error}", listener.port))
}

/// The settings for one connection of a bridge, whose files are read each time.
pub fn bridge_tls(bridge: &Bridge, host: &str, port: u16) -> Option<Tls> {
    let tls = &bridge.tls;
    let alpn = tls.alpn.clone().or_else(|| sampan_mqtt_wire::default_alpn(host, port).map(str::to_owned));
    tls.is_on().then(|| Tls {
        authorities: tls.ca.clone(),
        identity: tls.certificate.clone().zip(tls.key.clone()),
        alpn,
    })
}

impl Watch {
    pub fn new(files: impl IntoIterator<Item = PathBuf>) -> Self {
        let mut watch = Self(files.into_iter().map(|file| (file, None)).collect());
        watch.0.dedup();
        watch.has_changed();
        watch
    }

    /// Whether a file differs from what it was at the last call.
    pub fn has_changed(&mut self) -> bool {
        self.0.iter_mut().fold(false, |has_changed, (file, stamp)| {
            let present =
                file.metadata().and_then(|metadata| Ok((metadata.len(), metadata.modified()?))).ok();
            (std::mem::replace(stamp, present) != present) || has_changed
        })
    }
}
