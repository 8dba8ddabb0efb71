//! Applies the lines of `mosquitto.conf` one by one, and checks the whole at the end.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sampan_mqtt_wire::Qos;

use super::values::{self, Parsed, choice, flag, limit, number, path};
use super::{Bridge, Config, Listener, Protocol, Security, WhenFull};
use crate::files::Files;
use crate::text;

const DEFAULT_PORT: u16 = 1883;
const TLS_PORTS: [u16; 2] = [8883, 443];
pub(super) const OLD_TLS: [&str; 2] = ["tlsv1", "tlsv1.1"];
const MIN_LOG_BYTES: u64 = 256 << 10;
const MAX_INCLUDE_DEPTH: usize = 4;

/// Builds a [`Config`] from one or more files.
pub struct Parser {
    config: Config,
    /// Takes the options before the first `listener`.
    default_listener: Listener,
    has_default_listener: bool,
    per_listener_settings: bool,
    security: Security,
    named_location: Option<PathBuf>,
    pub files: Files,
    pub warnings: Vec<String>,
    /// The mistakes that cost service, with which the broker runs nevertheless.
    pub faults: Vec<String>,
    /// The ports of the WebSocket listeners that are left out for a mistake, with that mistake.
    pub closed: Vec<(u16, String)>,
    /// The names of the options that do not exist, each with its error.
    pub misspelt: Vec<(String, String)>,
}

/// What became of an option.
pub(super) enum Outcome {
    Applied,
    Ignored(&'static str),
    Unknown,
}

impl Parser {
    pub fn new() -> Self {
        Self {
            config: Config::default(),
            default_listener: Listener::new(DEFAULT_PORT),
            has_default_listener: false,
            per_listener_settings: false,
            security: Security::default(),
            named_location: None,
            files: Files::default(),
            faults: Vec::new(),
            closed: Vec::new(),
            misspelt: Vec::new(),
            warnings: Vec::new(),
        }
    }

    pub fn read(&mut self, file: &Path, depth: usize) -> Parsed<()> {
        let content = self.files.text(file)?;
        self.parse(&file.display().to_string(), &content, depth)
    }

    /// The data directory, also if its line comes after a mistake.
    pub fn persistence_location(&self) -> &Path {
        self.named_location.as_ref().unwrap_or(&self.config.persistence_location)
    }

    pub fn parse(&mut self, file: &str, content: &str, depth: usize) -> Parsed<()> {
        for (_, line) in text::lines(content) {
            if let ("persistence_location", location) = text::first_word(line) {
                self.named_location = Some(location.into());
            }
        }
        for (number, line) in text::lines(content) {
            // Whether `#` begins a comment depends on the option, so those that take the whole value check the rest.
            let before_comment = line.split_once('#').map_or(line, |(before, _)| before);
            text::check(before_comment).map_err(|why| format!("{file}:{number}: {why}"))?;
            let (name, value) = text::first_word(line);
            let located = |why: &str| format!("{file}:{number}: {name}: {why}");
            let outcome =
                if name == "include_dir" { self.include(value, depth) } else { self.option(name, value) };
            match outcome.map_err(|why| located(&why))? {
                Outcome::Applied => {}
                Outcome::Ignored(why) => {
                    self.warnings.push(located(&format!("the option is ignored: {why}")))
                }
                Outcome::Unknown if super::unknown::may_protect(name) => {
                    return Err(located(
                        "the option is not supported, and is refused because it may restrict access or concern TLS",
                    ));
                }
                Outcome::Unknown if super::unknown::is_mosquittos(name) => {
                    self.warnings.push(located("the option is not supported, and is ignored"))
                }
                Outcome::Unknown => self
                    .misspelt
                    .push((name.to_owned(), located("the option is unknown: check its spelling"))),
            }
        }
        Ok(())
    }

    fn include(&mut self, directory: &str, depth: usize) -> Parsed<Outcome> {
        if depth >= MAX_INCLUDE_DEPTH {
            return Err(format!("directories are included more than {MAX_INCLUDE_DEPTH} levels deep"));
        }
        let files = self.files.configurations_in(&path(directory)?)?;
        files.iter().try_for_each(|file| self.read(file, depth + 1))?;
        Ok(Outcome::Applied)
    }

    fn option(&mut self, name: &str, value: &str) -> Parsed<Outcome> {
        for section in [Self::general, Self::storage, Self::listener, Self::security, Self::bridge] {
            match section(self, name, value)? {
                Outcome::Unknown => {}
                outcome => return Ok(outcome),
            }
        }
        Ok(Outcome::Unknown)
    }

    fn general(&mut self, name: &str, value: &str) -> Parsed<Outcome> {
        let config = &mut self.config;
        match name {
            "max_inflight_messages" => config.max_in_flight = limit(value)?.unwrap_or(u16::MAX),
            "max_queued_messages" => config.max_queued_messages = limit(value)?,
            "max_queued_bytes" => config.max_queued_bytes = limit(value)?,
            "max_packet_size" => config.max_packet_bytes = limit(value)?,
            "message_size_limit" => config.max_payload_bytes = limit(value)?,
            "max_keepalive" => config.max_keep_alive = limit(value)?.filter(|seconds| *seconds < u16::MAX),
            "memory_limit" => config.memory_limit = Some(values::bytes(value)?).filter(|bytes| *bytes > 0),
            "queue_qos0_messages" => config.queue_qos0 = flag(value)?,
            "upgrade_outgoing_qos" => config.upgrade_qos = flag(value)?,
            "retain_available" => config.retain_available = flag(value)?,
            "connection_messages" => config.connection_messages = flag(value)?,
            "sys_interval" => {
                config.sys_interval = Some(values::seconds(value)?).filter(|time| !time.is_zero())
            }
            "sampan_metrics_port" => config.metrics_port = Some(values::port(value)?),
            "per_listener_settings" if flag(value)? && self.security != Security::default() => {
                return Err("the option must come before all options of authentication".to_owned());
            }
            "per_listener_settings" => self.per_listener_settings = flag(value)?,
            "log_dest" if matches!(value, "stdout" | "stderr") => {}
            "log_dest" | "log_type" | "log_timestamp" | "log_timestamp_format" | "log_facility" => {
                return Ok(Outcome::Ignored(
                    "the broker writes to the container's log, at the level LOG_LEVEL",
                ));
            }
            "check_retain_source" if flag(value)? => {
                return Err(
                    "retained messages are checked against the ACL only when they are published".to_owned()
                );
            }
            "check_retain_source" => {}
            "allow_duplicate_messages" if !flag(value)? => {}
            "allow_duplicate_messages" => return Ok(Outcome::Ignored("a client gets each message once")),
            _ => return Ok(Outcome::Unknown),
        }
        Ok(Outcome::Applied)
    }

    fn storage(&mut self, name: &str, value: &str) -> Parsed<Outcome> {
        let config = &mut self.config;
        match name {
            "persistence" | "retained_persistence" => config.persistence = Some(flag(value)?),
            "persistence_location" => config.persistence_location = path(value)?,
            "persistent_client_expiration" => config.session_expiry = values::period(value)?,
            "sampan_log_size" if values::bytes(value)? < MIN_LOG_BYTES => {
                return Err("the log needs at least 256Ki".to_owned());
            }
            "sampan_log_size" => config.log_bytes = values::bytes(value)?,
            "sampan_log_full" => {
                config.when_full = choice(
                    value,
                    &[("hold_back", WhenFull::HoldBack), ("drop_oldest", WhenFull::DropOldest)],
                )?;
            }
            "sampan_abandoned_after" => config.abandoned_after = values::period(value)?,
            "sampan_write_delay_ms" => {
                config.write_delay = Duration::from_millis(number::<u16>(value)?.into())
            }
            "sampan_commit_interval_ms" => {
                config.commit_interval = Duration::from_millis(number::<u16>(value)?.into())
            }
            "persistence_file" | "autosave_interval" | "autosave_on_changes" => {
                return Ok(Outcome::Ignored("each message is written to a log before it is acknowledged"));
            }
            _ => return Ok(Outcome::Unknown),
        }
        Ok(Outcome::Applied)
    }

    fn listener(&mut self, name: &str, value: &str) -> Parsed<Outcome> {
        let listener = self.config.listeners.last_mut().unwrap_or(&mut self.default_listener);
        match name {
            "listener" => {
                let (port, address) = text::first_word(value);
                let mut listener = Listener::new(values::port(port)?);
                if !address.is_empty() && !address.starts_with('#') {
                    listener.addresses = values::addresses(address)?;
                }
                self.config.listeners.push(listener);
            }
            "port" => (self.default_listener.port, self.has_default_listener) = (values::port(value)?, true),
            "bind_address" => {
                (self.default_listener.addresses, self.has_default_listener) =
                    (values::addresses(value)?, true);
            }
            "protocol" => {
                listener.protocol =
                    choice(value, &[("mqtt", Protocol::Mqtt), ("websockets", Protocol::WebSocket)])?;
            }
            "mount_point" if !sampan_mqtt_wire::topic::is_name(value) || value.starts_with('$') => {
                return Err(format!(
                    "invalid value {value:?}: expected a prefix of topics without +, # or $"
                ));
            }
            "mount_point" => listener.mount_point = values::string(value)?,
            "socket_domain" if listener.addresses.is_empty() => {
                listener.addresses =
                    values::addresses(choice(value, &[("ipv4", "0.0.0.0"), ("ipv6", "::")])?)?;
            }
            "max_connections" => listener.max_connections = limit(value)?,
            "max_qos" | "maximum_qos" => listener.max_qos = values::qos(value)?,
            "max_topic_alias" => listener.max_topic_alias = number(value)?,
            "use_username_as_clientid" => listener.use_username_as_client_id = flag(value)?,
            "certfile" => listener.tls.certificate = Some(path(value)?),
            "keyfile" => listener.tls.key = Some(path(value)?),
            "cafile" => listener.tls.ca = Some(path(value)?),
            "require_certificate" => listener.tls.require_certificate = flag(value)?,
            "use_identity_as_username" => listener.tls.use_identity_as_username = flag(value)?,
            "use_subject_as_username" if !flag(value)? => {}
            "capath" => {
                listener.tls.has_ca_directory = true;
                return Ok(Outcome::Ignored("the CAs of clients are read from cafile"));
            }
            "dhparamfile" => return Ok(Outcome::Ignored("keys are exchanged only with elliptic curves")),
            "tls_version" if OLD_TLS.contains(&values::word(value)) => {
                return Ok(Outcome::Ignored("the lowest version is TLS 1.2"));
            }
            "tls_version" => {
                listener.tls.tls13_only = choice(value, &[("tlsv1.2", false), ("tlsv1.3", true)])?
            }
            _ => return Ok(Outcome::Unknown),
        }
        Ok(Outcome::Applied)
    }

    fn security(&mut self, name: &str, value: &str) -> Parsed<Outcome> {
        let listener = self.config.listeners.last_mut().filter(|_| self.per_listener_settings);
        let security = listener.map_or(&mut self.security, |listener| &mut listener.security);
        let once = |file: &mut Option<PathBuf>| match file.replace(path(value)?) {
            None => Ok(()),
            Some(_) => {
                Err("the option is set twice; a listener's own needs per_listener_settings true".to_owned())
            }
        };
        match name {
            "allow_anonymous" => {
                let allowed = flag(value)?;
                if security.allow_anonymous.replace(allowed) == Some(!allowed) {
                    return Err("the option is both true and false; a listener's own needs per_listener_settings true".to_owned());
                }
            }
            "password_file" => once(&mut security.password_file)?,
            "acl_file" => once(&mut security.acl_file)?,
            "clientid_prefixes" => security.client_id_prefix = values::string(value)?,
            "auto_id_prefix" => security.auto_id_prefix = Some(values::string(value)?),
            "allow_zero_length_clientid" => security.refuse_empty_client_id = !flag(value)?,
            _ => return Ok(Outcome::Unknown),
        }
        Ok(Outcome::Applied)
    }

    fn bridge(&mut self, name: &str, value: &str) -> Parsed<Outcome> {
        if name == "connection" {
            if self.config.bridges.iter().any(|bridge| bridge.name == value) {
                return Err(format!("there are two bridges named {value:?}"));
            }
            self.config.bridges.push(Bridge::new(values::string(value)?));
            return Ok(Outcome::Applied);
        }
        match self.config.bridges.last_mut() {
            Some(bridge) => bridge.option(name, value),
            None => match Bridge::new(String::new()).option(name, value)? {
                Outcome::Unknown => Ok(Outcome::Unknown),
                _ => {
                    Err("the option belongs to a bridge, and must follow a line `connection NAME`".to_owned())
                }
            },
        }
    }

    /// The settings. `login` is the one from the environment, which counts for listeners without a password file.
    pub fn finish(&mut self, login: Option<&(String, String)>) -> Parsed<Config> {
        let mut config = self.config.clone();
        let is_implicit = config.listeners.is_empty() && !self.has_default_listener;
        if is_implicit || self.has_default_listener {
            let security = self.security.clone();
            config.listeners.insert(0, Listener { security, ..self.default_listener.clone() });
        } else if self.default_listener != Listener::new(DEFAULT_PORT) {
            return Err(
                "options of a listener, such as certfile, stand before the first line `listener`".to_owned()
            );
        }
        check_ports(&config)?;
        for mut listener in std::mem::take(&mut config.listeners) {
            self.inherit(&mut listener.security, login);
            if is_implicit && listener.security.login.is_none() {
                listener.addresses = values::addresses("localhost")?;
                listener.security.allow_anonymous.get_or_insert(listener.security.password_file.is_none());
                self.warnings.push(
                    "no listener is configured, so only containers of this pod can connect: set MQTT_USERNAME \
                     and MQTT_PASSWORD, or add `listener 1883` to /mosquitto/config/mosquitto.conf"
                        .to_owned(),
                );
            }
            match self.check(&listener) {
                Ok(()) => config.listeners.push(listener),
                Err(why) if listener.protocol == Protocol::WebSocket => {
                    self.closed.push((listener.port, why))
                }
                Err(why) => return Err(format!("listener {}: {why}", listener.port)),
            }
        }
        for bridge in &config.bridges {
            if bridge.tls.is_insecure && !bridge.tls.accepts_any_name() {
                self.warnings.push(format!(
                    "connection {}: bridge_insecure is ignored without bridge_cafile, because a public CA signs for everybody",
                    bridge.name
                ));
            }
            bridge.check().map_err(|why| format!("connection {}: {why}", bridge.name))?;
            for (host, port) in
                bridge.addresses.iter().filter(|(_, port)| !bridge.tls.is_on() && TLS_PORTS.contains(port))
            {
                self.warnings.push(format!(
                    "connection {}: port {port} of {host} is usually for TLS, but the login and the messages are sent in \
                     plain text: set bridge_cafile, or bridge_tls_use_os_certs true",
                    bridge.name
                ));
            }
            if !bridge.outgoing.is_empty() && config.max_queued_messages.or(config.max_queued_bytes).is_some()
            {
                self.warnings.push(format!(
                    "connection {}: in an outage it loses the messages above max_queued_messages or max_queued_bytes: \
                     without them, sampan_log_size is its limit",
                    bridge.name
                ));
            }
            for rule in
                bridge.outgoing.iter().filter(|rule| rule.qos == Qos::AtMostOnce && !config.queue_qos0)
            {
                self.warnings.push(format!(
                    "connection {}: topic {} has QoS 0, so its messages are lost while the link is down: write `out 1`",
                    bridge.name, rule.filter
                ));
            }
        }
        Ok(config)
    }

    /// A listener with its own settings inherits the general restrictions, but not the permission for anonymous clients.
    fn inherit(&self, own: &mut Security, login: Option<&(String, String)>) {
        let general = self.security.clone();
        if self.per_listener_settings {
            own.password_file = own.password_file.take().or(general.password_file);
            own.acl_file = own.acl_file.take().or(general.acl_file);
            own.auto_id_prefix = own.auto_id_prefix.take().or(general.auto_id_prefix);
            own.refuse_empty_client_id |= general.refuse_empty_client_id;
            if own.client_id_prefix.is_empty() {
                own.client_id_prefix = general.client_id_prefix;
            }
        } else {
            *own = general;
        }
        own.login = login.filter(|_| own.password_file.is_none()).cloned();
    }

    fn check(&mut self, listener: &Listener) -> Parsed<()> {
        let Listener { tls, security, port, .. } = listener;
        let has_tls = tls.certificate.is_some() && tls.key.is_some();
        if !has_tls && *tls != super::ListenerTls::default() {
            return Err("TLS needs both certfile and keyfile".to_owned());
        }
        if tls.require_certificate && tls.has_ca_directory && tls.ca.is_none() {
            return Err("capath is not supported: put the CAs into one file, and set cafile".to_owned());
        }
        if tls.require_certificate && tls.ca.is_none() {
            return Err("require_certificate needs cafile".to_owned());
        }
        if tls.use_identity_as_username && !tls.require_certificate {
            return Err("use_identity_as_username needs require_certificate true".to_owned());
        }
        let has_users =
            security.password_file.is_some() || security.login.is_some() || tls.use_identity_as_username;
        if !has_users && security.allow_anonymous != Some(true) {
            let cure = "set password_file, or allow_anonymous true";
            self.faults.push(format!("listener {port}: no client can connect: {cure}"));
        } else if !has_users && security.acl_file.is_some() {
            let effect = "without password_file, all clients are anonymous to acl_file";
            self.warnings.push(format!("listener {port}: {effect}"));
        }
        Ok(())
    }
}

/// Finds two listeners on one port before the running broker is stopped for them.
fn check_ports(config: &Config) -> Parsed<()> {
    let clash = |one: &IpAddr, other: &IpAddr| {
        one == other || (one.is_unspecified() && one.is_ipv4() == other.is_ipv4())
    };
    for (index, one) in config.listeners.iter().enumerate() {
        let mut earlier = config.listeners.iter().take(index).filter(|other| other.port == one.port);
        let is_taken = earlier.any(|other| {
            one.addresses.is_empty()
                || other.addresses.is_empty()
                || one.addresses.iter().any(|a| other.addresses.iter().any(|b| clash(a, b) || clash(b, a)))
        });
        if is_taken || config.metrics_port == Some(one.port) {
            return Err(format!(
                "listener {}: another listener, or sampan_metrics_port, has that port",
                one.port
            ));
        }
    }
    Ok(())
}
