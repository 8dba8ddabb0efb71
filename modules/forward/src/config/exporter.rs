//! `[[outputs.prometheus_client]]`.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use sampan_guest::net::{ClientCertificates, ServerTls};
use sampan_telegraf::Tags;
use sampan_telegraf::config::{Filter, Result, Section};

use super::Context;
use super::keys::{self, Headers};
use crate::format::prometheus::Naming;
use crate::http::{self, Range};

const INERT: &str =
    "read_timeout write_timeout collectors_exclude name_sanitization flush_interval metric_batch_size";

pub struct Exporter {
    pub filter: Filter<'static>,
    /// `None` for all addresses.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub path: String,
    pub tls: Option<ServerTls>,
    /// The value that the header `Authorization` must have.
    pub authorization: Option<String>,
    /// Where clients may come from; anywhere if there is none.
    pub ranges: Vec<Range>,
    pub headers: Headers,
    pub naming: Naming,
    /// `None` if samples stay for ever.
    pub expiration: Option<Duration>,
    pub has_timestamps: bool,
    /// Patterns of metric names.
    pub counters: Vec<String>,
    pub gauges: Vec<String>,
}

impl Exporter {
    pub(super) fn read(section: &Section<'_>, context: &mut Context<'_>) -> Result<Self> {
        let (address, port) = parse_listen(section.string("listen")?.unwrap_or(":9273"))
            .ok_or_else(|| section.about("listen", "must be :PORT or ADDRESS:PORT"))?;
        let user = keys::secret(section, "basic_username")?;
        let password = keys::secret(section, "basic_password")?;
        let login = http::basic(user.unwrap_or_default(), password.unwrap_or_default());
        let ranges: Option<_> = section.strings("ip_range")?.into_iter().map(Range::parse).collect();
        let mut headers = Headers::new();
        keys::add_headers(section, "http_headers", &mut headers)?;
        let naming = Naming {
            has_strings_as_labels: section.boolean("string_as_label")?.unwrap_or(true),
            omits_value: section.integer("metric_version", 2_u8)? != Some(2),
        };
        let expiration = section.duration("expiration_interval")?.unwrap_or(Duration::from_mins(1));
        let types = section.section("metric_types")?;
        let patterns = |key| Ok::<_, String>(types.strings(key)?.into_iter().map(str::to_owned).collect());
        let exporter = Self {
            filter: Filter::read(section, &Tags::new())?.into_owned(),
            address,
            port,
            path: format!("/{}", section.string("path")?.unwrap_or("metrics").trim_start_matches('/')),
            tls: tls(section)?,
            authorization: user.or(password).map(|_| login),
            ranges: ranges
                .ok_or_else(|| section.about("ip_range", "must have ranges such as \"10.0.0.0/8\""))?,
            headers,
            naming,
            expiration: (!expiration.is_zero()).then_some(expiration),
            has_timestamps: section.flag("export_timestamp")?,
            counters: patterns("counter")?,
            gauges: patterns("gauge")?,
        };
        types.finish()?;
        context.finish(section, INERT)?;
        Ok(exporter)
    }
}

fn parse_listen(text: &str) -> Option<(Option<IpAddr>, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let address = match host.trim_matches(['[', ']']) {
        "" | "::" => None,
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        address => Some(address.parse().ok()?),
    };
    Some((address, port.parse().ok().filter(|port| *port > 0)?))
}

fn tls(section: &Section<'_>) -> Result<Option<ServerTls>> {
    keys::refuse(section, "tls_allowed_dns_names tls_max_version")?;
    let needs_tls13 = keys::needs_tls13(section)?;
    let authorities = section.strings("tls_allowed_cacerts")?;
    let Some((chain, key)) = keys::identity(section)? else {
        if !authorities.is_empty() {
            return Err(section.about("tls_allowed_cacerts", "needs tls_cert and tls_key"));
        }
        return Ok(None);
    };
    let mut tls = ServerTls::new(chain, key);
    tls.tls13_only = needs_tls13;
    tls.client_certificates = match authorities.as_slice() {
        [] => ClientCertificates::Ignored,
        [file] => ClientCertificates::Required(file.into()),
        _ => return Err(section.about("tls_allowed_cacerts", "takes one file, which may have several CAs")),
    };
    Ok(Some(tls))
}
