//! The outputs that send requests: `influxdb`, `influxdb_v2` and `http`.

use std::time::Duration;

use sampan_telegraf::Tags;
use sampan_telegraf::config::{Document, Filter, Result, Section};

use super::keys::{self, Headers};
use super::{Batching, Context};
use crate::binary::fingerprint;
use crate::format::line::Style;
use crate::format::prometheus::Naming;
use crate::http::{self, Server, Url, Verification};

const INERT: &str = "local_address udp_payload ping_timeout read_idle_timeout concurrent_writes rate_limit_period \
                     idle_conn_timeout max_idle_conn max_idle_conn_per_host response_timeout tls_enable \
                     tls_renegotiation_method influx_sort_fields influx_max_line_bytes prometheus_sort_metrics \
                     cookie_auth_method cookie_auth_renewal region";
const UNSUPPORTED: &str = "client_id client_secret token_url cookie_auth_url aws_service google_application_credentials \
                           json_transformation json_timestamp_format json_nested_fields_include \
                           json_nested_fields_exclude";
const TEXT: &str = "text/plain; charset=utf-8";

pub struct Output {
    /// The plugin's name.
    pub kind: &'static str,
    /// The name of its queue, and of the output in the file of rejected readings: its alias, or else its kind and a hash
    /// of its destination.
    pub id: String,
    pub filter: Filter<'static>,
    pub batching: Batching,
    /// One that works is used.
    pub servers: Vec<Server>,
    pub api: Api,
    pub format: Format,
    pub headers: Headers,
    pub is_gzipped: bool,
    /// Whether `insecure_skip_verify` is set, which never turns the whole check off.
    pub asks_to_skip_verify: bool,
}

pub enum Api {
    Influx1 {
        database: Choice,
        retention_policy: Choice,
        consistency: Option<String>,
        creates_database: bool,
    },
    Influx2 {
        organization: String,
        bucket: Choice,
    },
    Http {
        method: &'static str,
        final_statuses: Vec<u16>,
    },
}

impl Api {
    /// Whether all readings go to the same database.
    pub fn has_one_destination(&self) -> bool {
        match self {
            Self::Influx1 { database, retention_policy, .. } => {
                database.tag.is_none() && retention_policy.tag.is_none()
            }
            Self::Influx2 { bucket, .. } => bucket.tag.is_none(),
            Self::Http { .. } => true,
        }
    }
}

/// A name that a reading's tag may replace.
pub struct Choice {
    pub default: String,
    pub tag: Option<String>,
    pub excludes_tag: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Line(Style),
    /// `unit` is the nanoseconds in a unit of the timestamps.
    JsonBatch {
        unit: i64,
    },
    JsonLine {
        unit: i64,
    },
    RemoteWrite(Naming),
}

pub(super) fn read_all(
    document: &Document<'_>,
    batching: Batching,
    context: &mut Context<'_>,
) -> Result<Vec<Output>> {
    let mut outputs: Vec<Output> = Vec::new();
    for kind in ["influxdb", "influxdb_v2", "http"] {
        for section in document.plugins("outputs", kind)? {
            let mut output = read(kind, &section, batching, context)?;
            while outputs.iter().any(|other| other.id == output.id) {
                if section.has("alias") {
                    return Err(section.about("alias", "is that of another output"));
                }
                output.id.push('x');
            }
            outputs.push(output);
        }
    }
    Ok(outputs)
}

fn read(
    kind: &'static str,
    section: &Section<'_>,
    batching: Batching,
    context: &mut Context<'_>,
) -> Result<Output> {
    keys::refuse(section, UNSUPPORTED)?;
    if section.string("rate_limit").is_ok_and(|limit| limit.is_some_and(|limit| limit != "unlimited")) {
        return Err(section.about("rate_limit", "is not supported"));
    }
    let mut batching = batching.overridden_by(section)?;
    let (api, format) = match kind {
        "influxdb" => (influx1(section)?, Format::Line(style(section)?)),
        "influxdb_v2" => (influx2(section)?, Format::Line(style(section)?)),
        _ => (plain(section)?, format(section)?),
    };
    if section.boolean("use_batch_format")? == Some(false) {
        batching.size = 1;
    }
    let wants_gzip = section.choice("content_encoding", &[("gzip", true), ("identity", false)])?;
    let mut is_gzipped = wants_gzip.unwrap_or(kind != "http");
    if is_gzipped && matches!(format, Format::RemoteWrite(_)) {
        context.warnings.push(section.about("content_encoding", "has no effect: remote write uses Snappy"));
        is_gzipped = false;
    }
    let servers = servers(kind, section, context)?;
    let id = match section.string("alias")? {
        // The alias names a directory.
        Some(alias) => http::encode(alias).replace('.', "%2E").chars().take(200).collect(),
        None => default_id(kind, &servers, &api),
    };
    let headers = headers(&api, format, section)?;
    let filter = Filter::read(section, &Tags::new())?.into_owned();
    let asks_to_skip_verify = section.flag("insecure_skip_verify")?;
    context.finish(section, INERT)?;
    Ok(Output { kind, id, filter, batching, servers, api, format, headers, is_gzipped, asks_to_skip_verify })
}

fn default_id(kind: &str, servers: &[Server], api: &Api) -> String {
    let mut parts = vec![match api {
        Api::Influx1 { database: choice, .. } | Api::Influx2 { bucket: choice, .. } => {
            choice.default.as_bytes()
        }
        Api::Http { .. } => &[],
    }];
    if let Some(Server { url, .. }) = servers.first() {
        parts.extend([url.authority.as_bytes(), url.path.as_bytes()]);
    }
    format!("{kind}-{:08x}", fingerprint(&parts) >> 32)
}

fn choice(section: &Section<'_>, keys: [&'static str; 3], default: &str) -> Result<Choice> {
    let [name, tag, exclusion] = keys;
    Ok(Choice {
        default: section.string(name)?.unwrap_or(default).to_owned(),
        tag: section.string(tag)?.map(str::to_owned),
        excludes_tag: section.flag(exclusion)?,
    })
}

fn influx1(section: &Section<'_>) -> Result<Api> {
    let levels = ["any", "one", "quorum", "all"].map(|level| (level, level));
    let policy_keys = ["retention_policy", "retention_policy_tag", "exclude_retention_policy_tag"];
    Ok(Api::Influx1 {
        database: choice(section, ["database", "database_tag", "exclude_database_tag"], "telegraf")?,
        retention_policy: choice(section, policy_keys, "")?,
        consistency: section.choice("write_consistency", &levels)?.map(str::to_owned),
        creates_database: !section.flag("skip_database_creation")?,
    })
}

fn influx2(section: &Section<'_>) -> Result<Api> {
    let bucket = choice(section, ["bucket", "bucket_tag", "exclude_bucket_tag"], "")?;
    // VictoriaMetrics needs neither a bucket nor an organization.
    Ok(Api::Influx2 { organization: section.string("organization")?.unwrap_or_default().to_owned(), bucket })
}

fn plain(section: &Section<'_>) -> Result<Api> {
    let wanted = section.string("method")?.unwrap_or("POST");
    let method = ["POST", "PUT", "PATCH"].into_iter().find(|method| method.eq_ignore_ascii_case(wanted));
    let method = method.ok_or_else(|| section.about("method", "must be POST, PUT or PATCH"))?;
    let final_statuses = section.get("non_retryable_statuscodes", "a list of status codes", |value| {
        value.as_array()?.iter().map(|status| status.get_ref().as_integer()?.as_str().parse().ok()).collect()
    })?;
    Ok(Api::Http { method, final_statuses: final_statuses.unwrap_or_default() })
}

fn style(section: &Section<'_>) -> Result<Style> {
    Ok(Style {
        has_unsigned: section.flag("influx_uint_support")?,
        omits_timestamp: section.flag("influx_omit_timestamp")?,
    })
}

fn format(section: &Section<'_>) -> Result<Format> {
    let names = ["influx", "json", "prometheusremotewrite"].map(|name| (name, name));
    Ok(match section.choice("data_format", &names)? {
        Some("json") => {
            let unit = section.duration("json_timestamp_units")?.filter(|unit| !unit.is_zero());
            // As in Telegraf, the unit is rounded down to a power of ten.
            let unit = 10_i64.pow(unit.unwrap_or(Duration::from_secs(1)).as_nanos().ilog10());
            match section.boolean("use_batch_format")? {
                Some(false) => Format::JsonLine { unit },
                _ => Format::JsonBatch { unit },
            }
        }
        Some("prometheusremotewrite") => {
            let has_strings_as_labels = section.flag("prometheus_string_as_label")?;
            Format::RemoteWrite(Naming { has_strings_as_labels, omits_value: false })
        }
        _ => Format::Line(style(section)?),
    })
}

fn headers(api: &Api, format: Format, section: &Section<'_>) -> Result<Headers> {
    let mut headers = Headers::new();
    let mut add = |name: &str, value: &str| headers.push((name.into(), value.into()));
    add("User-Agent", keys::header_value(section, "user_agent")?.unwrap_or("sampan-forward"));
    match format {
        Format::Line(_) => add("Content-Type", TEXT),
        Format::JsonBatch { .. } | Format::JsonLine { .. } => add("Content-Type", "application/json"),
        Format::RemoteWrite(_) => {
            add("Content-Type", "application/x-protobuf");
            add("Content-Encoding", "snappy");
            add("X-Prometheus-Remote-Write-Version", "0.1.0");
        }
    }
    if let Api::Influx2 { .. } = api {
        if let Some(token) = keys::header_value(section, "token")? {
            add("Authorization", &format!("Token {token}"));
        }
    } else {
        let user = keys::secret(section, "username")?;
        let password = keys::secret(section, "password")?;
        if user.or(password).is_some() {
            add("Authorization", &http::basic(user.unwrap_or_default(), password.unwrap_or_default()));
        }
    }
    let key = if let Api::Http { .. } = api { "headers" } else { "http_headers" };
    keys::add_headers(section, key, &mut headers)?;
    Ok(headers)
}

fn servers(kind: &str, section: &Section<'_>, context: &mut Context<'_>) -> Result<Vec<Server>> {
    let mut texts = if kind == "http" { Vec::new() } else { section.strings("urls")? };
    let key = if kind == "http" || section.has("url") { "url" } else { "urls" };
    texts.extend(keys::secret(section, "url")?);
    if texts.is_empty() {
        let default = if kind == "http" { "http://127.0.0.1:8080/telegraf" } else { "http://127.0.0.1:8086" };
        context
            .warnings
            .push(section.about(key, &format!("is missing, so it is {default} in the pod itself")));
        texts.push(default);
    }
    let tls = keys::tls(section)?;
    let mut verification = Verification::Host;
    if let Some(name) = section.string("tls_server_name")? {
        verification = Verification::Name(name.into());
    }
    if section.flag("insecure_skip_verify")? {
        if tls.authorities.is_some() {
            verification = Verification::AnyName;
            let message =
                "only skips the check of the name: tls_ca must have signed the server's certificate";
            context.warnings.push(section.about("insecure_skip_verify", message));
        } else {
            let message = "has no effect without tls_ca: the server's certificate is checked";
            context.warnings.push(section.about("insecure_skip_verify", message));
        }
    }
    let timeout =
        section.duration("timeout")?.filter(|time| !time.is_zero()).unwrap_or(Duration::from_secs(5));
    let mut servers = Vec::new();
    for text in texts {
        if text.contains("${") {
            return Err(section.about(key, "has a variable that is not set"));
        }
        let url = Url::parse(text)
            .ok_or_else(|| section.about(key, "must be http://HOST:PORT or https://HOST:PORT"))?;
        if !url.is_secure && (tls.authorities.is_some() || tls.identity.is_some()) {
            context.warnings.push(section.about(key, "has http://, so the TLS settings have no effect"));
        }
        let proxy = proxy(kind, section, &url, context)?;
        servers.push(Server { url, proxy, tls: tls.clone(), verification: verification.clone(), timeout });
    }
    Ok(servers)
}

fn proxy(kind: &str, section: &Section<'_>, url: &Url, context: &Context<'_>) -> Result<Option<Url>> {
    let parse = |text: &str| {
        let proxy =
            if text.contains("://") { Url::parse(text) } else { Url::parse(&format!("http://{text}")) };
        proxy.filter(|proxy| !proxy.is_secure)
    };
    let key = if kind == "http" { "http_proxy_url" } else { "http_proxy" };
    let follows_variables = section.boolean("use_system_proxy")?.unwrap_or(true);
    if let Some(text) = keys::secret(section, key)? {
        return parse(text).map(Some).ok_or_else(|| section.about(key, "must be http://HOST:PORT"));
    }
    let variable =
        |name: &str| context.variable(name).or_else(|| context.variable(&name.to_ascii_lowercase()));
    let name = if url.is_secure { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    match variable(name) {
        Some(text) if follows_variables && !url.is_exempt(&variable("NO_PROXY").unwrap_or_default()) => {
            parse(&text).map(Some).ok_or_else(|| format!("invalid {name}: expected http://HOST:PORT"))
        }
        _ => Ok(None),
    }
}
