//! `[[inputs.mqtt_consumer]]`, and the variables `SAMPAN_MQTT_*` for what it does not say.

use std::num::NonZeroU16;
use std::path::Path;
use std::time::Duration;

use sampan_guest::mqtt::Qos;
use sampan_guest::mqtt::wire::topic;
use sampan_guest::net::Tls;
use sampan_telegraf::Tags;
use sampan_telegraf::config::{Document, Filter, Result, Section};

use super::{Context, keys, parser};
use crate::format::json::{Keys, Layout};
use crate::format::parser::Parser;
use crate::format::topic::Rule;
use crate::http::Url;

/// The readings of the images `sampan/modbus` and `sampan/opcua`.
const TOPICS: &str = "modbus/+/+/readings,opcua/+/readings";
const MAX_UNDELIVERED: NonZeroU16 = NonZeroU16::MIN.saturating_add(1000 - 1);
const INERT: &str = "max_reconnect_interval ping_timeout client_trace influx_parser_type json_strict \
                     tls_renegotiation_method tls_server_name tls_enable data_type";
/// The node's variables for handlers, which mean nothing here.
const INERT_VARIABLES: [&str; 5] = ["SUBJECTS", "GROUP", "CONCURRENCY", "MAX_ATTEMPTS", "DEAD_LETTER_TOPIC"];

#[derive(Clone, PartialEq, Eq)]
pub struct Broker {
    /// As `host:port`.
    pub address: String,
    /// Whether the file names it, and not a variable.
    pub is_in_file: bool,
    pub tls: Option<Tls>,
    pub login: Option<(String, String)>,
    pub client_id: Option<String>,
    pub keep_alive: Option<u16>,
    pub timeout: Option<Duration>,
    pub max_undelivered: NonZeroU16,
}

pub struct Input {
    pub topics: Vec<String>,
    pub qos: Qos,
    pub topic_tag: Option<String>,
    pub topic_rules: Vec<Rule>,
    /// Without one, a message is line protocol, or JSON of the `layout`.
    pub parser: Option<Parser>,
    pub layout: Layout,
    /// The nanoseconds in a unit of line protocol's timestamps.
    pub precision: i64,
    pub filter: Filter<'static>,
}

impl Input {
    pub fn takes(&self, name: &str) -> bool {
        self.topics.iter().any(|filter| {
            let shared = filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
            topic::matches(shared.map_or(filter, |(_group, filter)| filter), name)
        })
    }
}

pub(super) fn read_all(document: &Document<'_>, context: &mut Context<'_>) -> Result<(Broker, Vec<Input>)> {
    for name in INERT_VARIABLES.map(|name| format!("SAMPAN_MQTT_{name}")) {
        if context.variable(&name).is_some() {
            context.warnings.push(format!("{name} has no effect"));
        }
    }
    let tags = document.global_tags()?;
    let sections = document.plugins("inputs", "mqtt_consumer")?;
    let Some(first) = sections.first() else {
        // Without the section, all of its keys have their defaults, but readings keep the tags that they came with.
        let group = document.group("inputs").next().ok_or("there is no file")?;
        let empty = group.section("mqtt_consumer")?;
        let input = Input { topic_tag: None, ..input(&empty, &tags, context)? };
        return Ok((broker(&empty, context)?, vec![input]));
    };
    let shared = broker(first, context)?;
    let mut inputs = Vec::new();
    for section in &sections {
        let own = broker(section, context)?;
        if (&own.address, &own.tls, &own.login) != (&shared.address, &shared.tls, &shared.login) {
            let message = "or the login differs from the first input's: run a forwarder for each broker";
            return Err(section.about("servers", message));
        }
        if own != shared {
            let message = "and the other settings of the connection are taken from the first input";
            context.warnings.push(section.about("client_id", message));
        }
        if section.strings("servers")?.len() > 1 {
            context
                .warnings
                .push(section.about("servers", "has several brokers, and only the first is used"));
        }
        if section.flag("insecure_skip_verify")? {
            let message = "has no effect: the broker's certificate is checked, with tls_ca if that is set";
            context.warnings.push(section.about("insecure_skip_verify", message));
        }
        if section.boolean("persistent_session")? == Some(false) {
            context
                .warnings
                .push(section.about("persistent_session", "has no effect: the session always persists"));
        }
        inputs.push(input(section, &tags, context)?);
        context.finish(section, INERT)?;
    }
    Ok((shared, inputs))
}

fn broker(section: &Section<'_>, context: &Context<'_>) -> Result<Broker> {
    let server = section.strings("servers")?.first().copied();
    let (address, is_secure) = match server {
        Some(url) => parse_url(url).ok_or_else(|| {
            section.about("servers", "must have a URL such as tcp://HOST:1883 or ssl://HOST:8883")
        })?,
        None => {
            let url = context.variable("SAMPAN_MQTT_BROKER");
            parse_url(&url.ok_or("set SAMPAN_MQTT_BROKER, or servers in [[inputs.mqtt_consumer]]")?)
                .ok_or("invalid SAMPAN_MQTT_BROKER: expected mqtt://HOST:PORT or mqtts://HOST:PORT")?
        }
    };
    let mut tls = keys::tls(section)?;
    let has_files = tls != Tls::default();
    if !has_files && let Some(directory) = context.variable("SAMPAN_MQTT_TLS_DIR") {
        if !is_secure {
            return Err("SAMPAN_MQTT_TLS_DIR needs a broker with mqtts://".into());
        }
        tls = Tls::from_secret(Path::new(&directory))
            .map_err(|error| format!("invalid SAMPAN_MQTT_TLS_DIR: {error}"))?;
    }
    let user = keys::secret(section, "username")?.map(str::to_owned);
    let password = keys::secret(section, "password")?.map(str::to_owned);
    let password = password.or_else(|| (context.variables)("SAMPAN_MQTT_PASSWORD")).unwrap_or_default();
    let login = match user.or_else(|| context.variable("SAMPAN_MQTT_USERNAME")) {
        Some(user) => Some((user, password)),
        None if password.is_empty() => None,
        None => return Err(section.about("password", "or SAMPAN_MQTT_PASSWORD needs a user name")),
    };
    let keep_alive = match (section.duration("keepalive")?, context.variable("SAMPAN_MQTT_KEEP_ALIVE")) {
        (Some(time), _) => Some(time.as_secs().try_into().unwrap_or(u16::MAX)),
        (None, Some(text)) => {
            Some(text.parse().map_err(|_| "invalid SAMPAN_MQTT_KEEP_ALIVE: expected 0 to 65535")?)
        }
        (None, None) => None,
    };
    let max_undelivered = section.integer("max_undelivered_messages", u32::MAX)?;
    let max_undelivered =
        max_undelivered.and_then(|count| NonZeroU16::new(count.try_into().unwrap_or(u16::MAX)));
    Ok(Broker {
        address,
        is_in_file: server.is_some(),
        // As in Telegraf, the files turn TLS on whatever the scheme is.
        tls: (is_secure || has_files || section.flag("tls_enable")?).then_some(tls),
        login,
        client_id: section.string("client_id")?.map(str::to_owned),
        keep_alive,
        timeout: section.duration("connection_timeout")?.filter(|time| !time.is_zero()),
        max_undelivered: max_undelivered.unwrap_or(MAX_UNDELIVERED),
    })
}

/// The address with its port, and whether it needs TLS.
fn parse_url(url: &str) -> Option<(String, bool)> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("mqtt", url));
    let (default_port, is_secure) = match scheme {
        "mqtt" | "tcp" => (1883, false),
        "mqtts" | "ssl" | "tls" | "tcps" => (8883, true),
        _ => return None,
    };
    let Url { authority, authorization: None, .. } = Url::parse(&format!("http://{rest}"))? else {
        return None;
    };
    let has_port = authority.contains(':') && !authority.ends_with(']');
    Some((if has_port { authority } else { format!("{authority}:{default_port}") }, is_secure))
}

fn input(section: &Section<'_>, tags: &Tags, context: &mut Context<'_>) -> Result<Input> {
    keys::refuse(section, "json_query")?;
    let mut topics: Vec<String> = section.strings("topics")?.into_iter().map(str::to_owned).collect();
    let is_in_file = !topics.is_empty();
    if !is_in_file {
        let list = context.variable("SAMPAN_MQTT_TOPICS").unwrap_or_else(|| TOPICS.into());
        topics.extend(list.split(',').map(str::trim).filter(|filter| !filter.is_empty()).map(str::to_owned));
    }
    if let Some(filter) = topics.iter().find(|filter| !topic::is_filter(filter) || filter.contains("${")) {
        let message = format!("has the invalid filter {filter:?}");
        return Err(if is_in_file {
            section.about("topics", &message)
        } else {
            format!("SAMPAN_MQTT_TOPICS {message}")
        });
    }
    let qos = match (section.integer("qos", 2_u8)?, context.variable("SAMPAN_MQTT_QOS").as_deref()) {
        (Some(0), _) | (None, Some("0")) => Qos::AtMostOnce,
        (Some(1), _) | (None, Some("1") | None) => Qos::AtLeastOnce,
        (Some(_), _) | (None, Some("2")) => Qos::ExactlyOnce,
        (None, Some(_)) => return Err("invalid SAMPAN_MQTT_QOS: expected 0, 1 or 2".into()),
    };
    if qos == Qos::AtMostOnce {
        context.warnings.push(section.about("qos", "is 0, so readings are lost while the forwarder is away"));
    }
    let topic_tag = if section.has("topic_tag") { section.string("topic_tag")? } else { Some("topic") };
    let precision = section.duration("influx_timestamp_precision")?.unwrap_or_default();
    Ok(Input {
        topics,
        qos,
        topic_tag: topic_tag.map(str::to_owned),
        topic_rules: parser::topic_rules(section, context)?,
        parser: parser::read(section, context)?,
        layout: layout(section)?,
        precision: (precision.as_nanos() as i64).max(1),
        filter: Filter::read(section, tags)?.into_owned(),
    })
}

fn layout(section: &Section<'_>) -> Result<Layout> {
    if section.string("data_format")? != Some("json") {
        return Ok(Layout::Readings);
    }
    section.choice("json_timezone", &[("UTC", ())])?;
    let formats = [
        ("unix", Some(1_000_000_000)),
        ("unix_ms", Some(1_000_000)),
        ("unix_us", Some(1_000)),
        ("unix_ns", Some(1)),
        ("RFC3339", None),
        ("RFC3339Nano", None),
        ("2006-01-02T15:04:05Z07:00", None),
        ("2006-01-02T15:04:05Z", None),
        ("2006-01-02T15:04:05", None),
        ("2006-01-02 15:04:05", None),
    ];
    let list = |key| Ok::<_, String>(section.strings(key)?.into_iter().map(str::to_owned).collect());
    let keys = Keys {
        name: section.string("json_name_key")?.map(str::to_owned),
        tags: list("tag_keys")?,
        strings: list("json_string_fields")?,
        time: section.string("json_time_key")?.map(str::to_owned),
        time_unit: section.choice("json_time_format", &formats)?.flatten(),
    };
    Ok(if keys == Keys::default() { Layout::ReadingsOrFlat } else { Layout::Flat(keys) })
}
