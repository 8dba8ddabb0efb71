//! The exporter's settings, from the environment variables that OpenTelemetry specifies.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;
use sampan_http::connect::{Connector, Origin, Scheme};
use sampan_http::tls::{self, Authorities, ClientIdentity};
use sampan_trace::Sampler;
use sampan_util::error::chain;

macro_rules! variables {
    ($($setting:literal)*; $($other:literal)*) => {
        &[
            $(
                concat!("OTEL_EXPORTER_OTLP_", $setting),
                concat!("OTEL_EXPORTER_OTLP_LOGS_", $setting),
                concat!("OTEL_EXPORTER_OTLP_METRICS_", $setting),
                concat!("OTEL_EXPORTER_OTLP_TRACES_", $setting),
            )*
            $($other,)*
        ]
    };
}

/// The names of all variables that [`Config::from_variables`] reads.
pub const VARIABLES: &[&str] = variables!(
    "ENDPOINT" "HEADERS" "PROTOCOL" "COMPRESSION" "TIMEOUT" "CERTIFICATE" "CLIENT_CERTIFICATE" "CLIENT_KEY";
    "OTEL_SDK_DISABLED" "OTEL_LOGS_EXPORTER" "OTEL_METRICS_EXPORTER" "OTEL_RESOURCE_ATTRIBUTES" "OTEL_SERVICE_NAME"
    "OTEL_METRIC_EXPORT_INTERVAL" "OTEL_BLRP_SCHEDULE_DELAY"
    "OTEL_TRACES_EXPORTER" "OTEL_TRACES_SAMPLER" "OTEL_TRACES_SAMPLER_ARG"
);

/// What a timeout of zero, which means no limit, is replaced with.
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);
const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);

/// A variable has a value that cannot be used. The message never contains a header's value or a password.
#[derive(Debug, thiserror::Error)]
#[error("{variable}: {reason}")]
pub struct ConfigError {
    variable: String,
    reason: String,
}

/// What is exported, and where to.
#[derive(Debug)]
pub struct Config {
    pub(crate) logs: Option<Endpoint>,
    pub(crate) metrics: Option<Endpoint>,
    pub(crate) traces: Option<Endpoint>,
    pub(crate) sampler: Sampler,
    /// The attributes of every resource.
    pub(crate) resource: BTreeMap<String, String>,
    pub(crate) metric_interval: Duration,
    /// The pause between two rounds of exports.
    pub(crate) delay: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Signal {
    Logs,
    Metrics,
    Traces,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Protobuf,
    Json,
}

/// The receiver of one signal.
#[derive(Debug)]
pub(crate) struct Endpoint {
    pub(crate) origin: Origin,
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) protocol: Protocol,
    pub(crate) gzip: bool,
    pub(crate) timeout: Duration,
    certificate: Option<Setting>,
    /// The client's certificate and key.
    identity: Option<(Setting, Setting)>,
}

/// A variable that is set.
#[derive(Debug)]
struct Setting {
    name: String,
    value: String,
}

#[derive(Clone, Copy)]
struct Variables<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Variables<'_> {
    /// An empty variable counts as not set.
    fn get(self, name: &str) -> Option<Setting> {
        let value = (self.0)(name)?.trim().to_owned();
        (!value.is_empty()).then(|| Setting { name: name.to_owned(), value })
    }

    /// The signal's own variable, or else the common one.
    fn of_signal(self, signal: &str, setting: &str) -> Option<Setting> {
        self.get(&format!("OTEL_EXPORTER_OTLP_{signal}_{setting}"))
            .or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{setting}")))
    }
}

impl Setting {
    fn invalid(&self, reason: impl Into<String>) -> ConfigError {
        ConfigError { variable: self.name.clone(), reason: reason.into() }
    }

    fn unsupported(&self, expected: &str) -> ConfigError {
        self.invalid(format!("{:?} is not supported: expected {expected}", self.value))
    }

    fn is(&self, value: &str) -> bool {
        self.value.eq_ignore_ascii_case(value)
    }

    /// The members of `a=1,b=2`, with values that are percent-decoded.
    fn pairs(&self) -> Result<Vec<(String, String)>, ConfigError> {
        let pair = |member: &str| {
            let (key, value) = member.split_once('=').filter(|(key, _)| !key.trim().is_empty())?;
            Some((key.trim().to_owned(), percent_decode_str(value.trim()).decode_utf8().ok()?.into_owned()))
        };
        let pairs: Option<Vec<_>> =
            self.value.split(',').filter(|member| !member.trim().is_empty()).map(pair).collect();
        pairs.ok_or_else(|| self.invalid("expected KEY=VALUE,KEY=VALUE with percent-encoded values"))
    }

    fn pem(&self) -> Result<Vec<u8>, ConfigError> {
        sampan_util::text::read_pem(Path::new(&self.value))
            .map_err(|error| self.invalid(format!("failed to read {}: {error}", self.value)))
    }
}

/// A number of milliseconds. As specified, an invalid one is ignored with a warning.
fn duration(setting: Option<Setting>, default: u32) -> Duration {
    let given = setting.and_then(|setting| {
        let parsed = setting.value.parse::<u32>().ok();
        if parsed.is_none() {
            tracing::warn!(
                "{} is ignored: {:?} is not a number of milliseconds",
                setting.name,
                setting.value
            );
        }
        parsed
    });
    Duration::from_millis(given.unwrap_or(default).into())
}

/// As specified, an unknown sampler and an invalid share are ignored with a warning.
fn sampler(variables: Variables<'_>) -> Sampler {
    let share = || {
        let Some(setting) = variables.get("OTEL_TRACES_SAMPLER_ARG") else { return 1.0 };
        let parsed = setting.value.parse().ok().filter(|share: &f64| (0.0..=1.0).contains(share));
        if parsed.is_none() {
            tracing::warn!("{} is ignored: {:?} is not a number from 0 to 1", setting.name, setting.value);
        }
        parsed.unwrap_or(1.0)
    };
    let Some(setting) = variables.get("OTEL_TRACES_SAMPLER") else { return Sampler::default() };
    match setting.value.to_ascii_lowercase().as_str() {
        "always_on" => Sampler::Ratio(1.0),
        "always_off" => Sampler::Ratio(0.0),
        "traceidratio" => Sampler::Ratio(share()),
        "parentbased_always_on" => Sampler::ParentBased(1.0),
        "parentbased_always_off" => Sampler::ParentBased(0.0),
        "parentbased_traceidratio" => Sampler::ParentBased(share()),
        _ => {
            tracing::warn!("{} is ignored: the sampler {:?} is not supported", setting.name, setting.value);
            Sampler::default()
        }
    }
}

impl Config {
    /// Reads the [`VARIABLES`]; `None` if nothing is to be exported.
    ///
    /// # Errors
    /// When a variable that applies is invalid, or names a file that cannot be used.
    pub fn from_variables(variable: &dyn Fn(&str) -> Option<String>) -> Result<Option<Self>, ConfigError> {
        let variables = Variables(variable);
        if variables.get("OTEL_SDK_DISABLED").is_some_and(|disabled| disabled.is("true")) {
            return Ok(None);
        }
        let (logs, metrics) = (Endpoint::read(variables, "LOGS")?, Endpoint::read(variables, "METRICS")?);
        let traces = Endpoint::read(variables, "TRACES")?;
        if logs.is_none() && metrics.is_none() && traces.is_none() {
            return Ok(None);
        }
        let mut resource = BTreeMap::from([("service.name".to_owned(), "sampan".to_owned())]);
        if let Some(attributes) = variables.get("OTEL_RESOURCE_ATTRIBUTES") {
            resource.extend(attributes.pairs()?);
        }
        resource
            .extend(variables.get("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name.value)));
        let interval = |name: &str, default| duration(variables.get(name), default).max(SHORTEST_INTERVAL);
        Ok(Some(Self {
            logs,
            metrics,
            traces,
            sampler: sampler(variables),
            resource,
            metric_interval: interval("OTEL_METRIC_EXPORT_INTERVAL", 60_000),
            delay: interval("OTEL_BLRP_SCHEDULE_DELAY", 5_000),
        }))
    }

    /// The pause between two exports of logs; `None` if logs are not exported.
    #[must_use]
    pub fn log_delay(&self) -> Option<Duration> {
        self.logs.as_ref().map(|_| self.delay)
    }

    /// The variables that are set, with absolute paths: for a service, which has another working directory.
    ///
    /// # Errors
    /// Those of [`Self::from_variables`].
    pub fn variables_to_keep(
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Vec<(&'static str, String)>, ConfigError> {
        Self::from_variables(variable)?;
        let kept = VARIABLES.iter().filter_map(|name| {
            let value = Variables(variable).get(name)?.value;
            let is_path = name.ends_with("_CERTIFICATE") || name.ends_with("_KEY");
            let path: Option<PathBuf> = std::path::absolute(&value).ok().filter(|_| is_path);
            Some((*name, path.map_or(value, |path| path.display().to_string())))
        });
        Ok(kept.collect())
    }
}

impl Endpoint {
    fn read(variables: Variables<'_>, signal: &str) -> Result<Option<Self>, ConfigError> {
        let setting = |name: &str| variables.of_signal(signal, name);
        let Some(url) = setting("ENDPOINT") else { return Ok(None) };
        match variables.get(&format!("OTEL_{signal}_EXPORTER")) {
            Some(exporter) if exporter.is("none") => return Ok(None),
            Some(exporter) if !exporter.is("otlp") => return Err(exporter.unsupported("otlp or none")),
            _ => {}
        }
        let protocol = match setting("PROTOCOL") {
            Some(protocol) if protocol.is("http/json") => Protocol::Json,
            Some(protocol) if !protocol.is("http/protobuf") => {
                return Err(protocol.unsupported("http/protobuf or http/json (usually on port 4318)"));
            }
            _ => Protocol::Protobuf,
        };
        let gzip = match setting("COMPRESSION") {
            Some(compression) if compression.is("gzip") => true,
            Some(compression) if !compression.is("none") => {
                return Err(compression.unsupported("gzip or none"));
            }
            _ => false,
        };
        let identity = match (setting("CLIENT_CERTIFICATE"), setting("CLIENT_KEY")) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (Some(one), None) | (None, Some(one)) => {
                return Err(one.invalid("a client needs both a certificate and a key"));
            }
            (None, None) => None,
        };
        let (origin, path) = location(&url, signal)?;
        let timeout = duration(setting("TIMEOUT"), 10_000);
        let endpoint = Self {
            origin,
            path,
            headers: setting("HEADERS").as_ref().map(headers).transpose()?.unwrap_or_default(),
            protocol,
            gzip,
            timeout: if timeout.is_zero() { MAX_TIMEOUT } else { timeout },
            certificate: setting("CERTIFICATE"),
            identity,
        };
        endpoint.connector()?;
        Ok(Some(endpoint))
    }

    /// Reads the certificates, which may have been renewed since the last call.
    pub(crate) fn connector(&self) -> Result<Connector, ConfigError> {
        let config = if self.origin.scheme == Scheme::Http {
            // It is never used, and this one reads no certificates.
            tls::unverified_config()
        } else {
            let authorities = match &self.certificate {
                Some(file) => {
                    Authorities::from_pem(&file.pem()?).map_err(|error| file.invalid(chain(&error)))?
                }
                None => Authorities::of_machine(),
            };
            let identity = match &self.identity {
                Some((certificate, key)) => Some(
                    ClientIdentity::from_pem(&certificate.pem()?, &key.pem()?)
                        .map_err(|error| certificate.invalid(chain(&error)))?,
                ),
                None => None,
            };
            tls::client_config(authorities.into(), identity)
        };
        let config =
            config.map_err(|error| ConfigError { variable: "TLS".to_owned(), reason: chain(&error) })?;
        Ok(Connector::new(config, self.timeout))
    }
}

/// A signal's own URL is used as it is; the common one gets the signal's path appended.
fn location(url: &Setting, signal: &str) -> Result<(Origin, String), ConfigError> {
    let invalid = || url.invalid("expected a URL such as https://collector.example.com:4318");
    let uri: Uri = url.value.parse().map_err(|_| invalid())?;
    let origin = Origin::of(&uri).ok_or_else(invalid)?;
    if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) {
        return Err(url.invalid("credentials belong in OTEL_EXPORTER_OTLP_HEADERS, not in the URL"));
    }
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let path = if url.name.contains(signal) {
        format!("{}{query}", uri.path())
    } else {
        format!("{}/v1/{}{query}", uri.path().trim_end_matches('/'), signal.to_ascii_lowercase())
    };
    Ok((origin, path))
}

fn headers(setting: &Setting) -> Result<HeaderMap, ConfigError> {
    let mut headers = HeaderMap::new();
    for (name, value) in setting.pairs()? {
        let (Ok(name), Ok(mut value)) =
            (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_bytes(value.as_bytes()))
        else {
            return Err(setting.invalid("a header has a character that HTTP does not allow"));
        };
        value.set_sensitive(true);
        headers.append(name, value);
    }
    Ok(headers)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Names that do not begin with `OTEL_` get the prefix `OTEL_EXPORTER_OTLP_`.
    pub(crate) fn config(variables: &[(&str, &str)]) -> Result<Option<Config>, ConfigError> {
        Config::from_variables(&|name| {
            assert!(VARIABLES.contains(&name), "{name}");
            let short = name.trim_start_matches("OTEL_EXPORTER_OTLP_");
            variables.iter().find(|(key, _)| *key == short).map(|(_, value)| (*value).to_owned())
        })
    }

    const BASE: (&str, &str) = ("ENDPOINT", "http://collector:4318/otlp/");

    #[test]
    fn nothing_is_exported_without_an_endpoint_or_when_disabled() {
        assert!(config(&[("PROTOCOL", "grpc"), ("ENDPOINT", "")]).unwrap().is_none());
        assert!(config(&[BASE, ("OTEL_SDK_DISABLED", "TRUE")]).unwrap().is_none());
        let only_metrics = config(&[BASE, ("OTEL_LOGS_EXPORTER", "none")]).unwrap().unwrap();
        assert!(only_metrics.logs.is_none() && only_metrics.metrics.is_some());
    }

    #[test]
    fn the_variables_of_a_signal_take_precedence() {
        let read = config(&[
            BASE,
            ("LOGS_ENDPOINT", "http://other"),
            ("HEADERS", "a=Basic%20x== , b=2"),
            ("LOGS_HEADERS", "c=3"),
            ("METRICS_PROTOCOL", "http/json"),
            ("TIMEOUT", "soon"),
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=a,site=x%2Cy"),
            ("OTEL_SERVICE_NAME", "b"),
        ]);
        let read = read.unwrap().unwrap();
        let (logs, metrics) = (read.logs.unwrap(), read.metrics.unwrap());
        assert_eq!((logs.path.as_str(), metrics.path.as_str()), ("/", "/otlp/v1/metrics"));
        assert_eq!((logs.protocol, metrics.protocol), (Protocol::Protobuf, Protocol::Json));
        assert_eq!((logs.headers.len(), metrics.headers["a"].to_str().unwrap()), (1, "Basic x=="));
        assert_eq!(logs.timeout, Duration::from_secs(10));
        assert_eq!((read.resource["service.name"].as_str(), read.resource["site"].as_str()), ("b", "x,y"));
    }

    #[test]
    fn traces_have_their_own_switch_and_a_sampler() {
        assert_eq!(config(&[BASE]).unwrap().unwrap().traces.unwrap().path, "/otlp/v1/traces");
        assert!(config(&[BASE, ("OTEL_TRACES_EXPORTER", "none")]).unwrap().unwrap().traces.is_none());
        for (name, share, expected) in [
            ("", "0.5", Sampler::ParentBased(1.0)),
            ("xray", "", Sampler::ParentBased(1.0)),
            ("ALWAYS_OFF", "", Sampler::Ratio(0.0)),
            ("traceidratio", "NaN", Sampler::Ratio(1.0)),
            ("parentbased_traceidratio", "0.25", Sampler::ParentBased(0.25)),
        ] {
            let variables = [BASE, ("OTEL_TRACES_SAMPLER", name), ("OTEL_TRACES_SAMPLER_ARG", share)];
            assert_eq!(config(&variables).unwrap().unwrap().sampler, expected, "{name}");
        }
    }

    #[test]
    fn mistakes_are_refused_by_name_without_showing_secrets() {
        for (variable, wanted) in [
            (("PROTOCOL", "grpc"), "OTEL_EXPORTER_OTLP_PROTOCOL: \"grpc\" is not supported"),
            (("COMPRESSION", "zstd"), "gzip or none"),
            (("HEADERS", "hunter2"), "KEY=VALUE"),
            (("LOGS_ENDPOINT", "collector:4318"), "expected a URL"),
            (("LOGS_ENDPOINT", "http://a:hunter2@collector"), "credentials"),
            (("CLIENT_KEY", "/key"), "both"),
        ] {
            let error = config(&[BASE, variable]).unwrap_err().to_string();
            assert!(error.contains(wanted) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_service_keeps_the_variables_with_absolute_paths() {
        let kept = Config::variables_to_keep(&|name| match name {
            "OTEL_EXPORTER_OTLP_CERTIFICATE" | "OTEL_SERVICE_NAME" | "HOME" => Some("x".to_owned()),
            _ => None,
        });
        let path = std::env::current_dir().unwrap().join("x").display().to_string();
        assert_eq!(
            kept.unwrap(),
            [("OTEL_EXPORTER_OTLP_CERTIFICATE", path), ("OTEL_SERVICE_NAME", "x".to_owned())]
        );
    }
}
