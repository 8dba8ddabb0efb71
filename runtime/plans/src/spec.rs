//! The `spec` of a Plan. The API server has validated it with `definitions/own/plans.yaml`.

use std::time::Duration;

use jiff::Timestamp;
use sampan_api::selector::LabelSelector;
use sampan_kinds::window::{Window, WindowError};
use sampan_rollout::duration::{SpecDuration, duration};
use sampan_rollout::waves::Policy;
use semver::Version;
use serde::Deserialize;
use serde_json::Value;

use crate::protocol::Location;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawSpec {
    version: String,
    binary: Location,
    node_selector: Option<Value>,
    concurrency: Option<usize>,
    rollout_policy: Option<Value>,
    #[serde(default)]
    window: Window,
    hold_timeout: Option<SpecDuration>,
    ready_timeout: Option<SpecDuration>,
    min_ready: Option<SpecDuration>,
}

/// A valid spec, with its defaults.
#[derive(Clone, Debug)]
pub(crate) struct Spec {
    pub(crate) version: Version,
    /// With the placeholder for the architecture.
    binary: Location,
    pub(crate) selector: LabelSelector,
    pub(crate) concurrency: usize,
    /// Without one, there are no waves, and the first failure stops the Plan.
    pub(crate) policy: Option<Policy>,
    window: Window,
    pub(crate) hold_timeout: Duration,
    pub(crate) ready_timeout: Duration,
    pub(crate) min_ready: Duration,
}

/// Why a Plan's spec cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SpecError {
    #[error("invalid spec")]
    RawSpec(#[source] serde_json::Error),
    #[error("invalid version {version:?}")]
    Version { version: String, source: semver::Error },
    #[error("invalid nodeSelector")]
    NodeSelector(#[source] sampan_rollout::node_call::BoxError),
    #[error("invalid rolloutPolicy")]
    Policy(#[source] serde_json::Error),
    #[error(transparent)]
    Window(#[from] WindowError),
}

impl Spec {
    pub(crate) fn read(spec: &Value) -> Result<Self, SpecError> {
        let fields: RawSpec = sampan_client::from_json(spec).map_err(SpecError::RawSpec)?;
        let version = Version::parse(fields.version.trim_start_matches('v'))
            .map_err(|source| SpecError::Version { version: fields.version.clone(), source })?;
        let selector = match &fields.node_selector {
            None => LabelSelector::everything(),
            given => LabelSelector::from_json(given.as_ref())
                .map_err(|error| SpecError::NodeSelector(error.into()))?,
        };
        fields.window.next_opening(Timestamp::UNIX_EPOCH)?;
        Ok(Self {
            version,
            binary: fill(&fields.binary, "{version}", &fields.version),
            selector,
            concurrency: fields.concurrency.unwrap_or(1),
            policy: fields
                .rollout_policy
                .as_ref()
                .map(sampan_client::from_json)
                .transpose()
                .map_err(SpecError::Policy)?,
            window: fields.window,
            hold_timeout: duration(fields.hold_timeout, 3600),
            ready_timeout: duration(fields.ready_timeout, 300),
            min_ready: duration(fields.min_ready, 30),
        })
    }

    /// The place of the binary for an architecture.
    pub(crate) fn location(&self, arch: &str) -> Location {
        fill(&self.binary, "{arch}", arch)
    }

    /// When the window opens next at a site with this time zone; `None` if it is open.
    pub(crate) fn next_opening(
        &self,
        zone: Option<&str>,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, WindowError> {
        self.window.in_zone(zone).next_opening(now)
    }
}

fn fill(location: &Location, placeholder: &str, value: &str) -> Location {
    match location {
        Location::Url(url) => Location::Url(url.replace(placeholder, value)),
        Location::File(path) => Location::File(path.replace(placeholder, value)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn placeholders_are_filled_and_an_invalid_field_is_named() {
        let valid =
            json!({"version": "v1.2.3", "binary": {"url": "https://example.com/{version}/sampan-{arch}"}});
        let spec = Spec::read(&valid).unwrap();
        assert_eq!(spec.version, Version::new(1, 2, 3));
        assert_eq!(
            spec.location("arm64"),
            Location::Url("https://example.com/v1.2.3/sampan-arm64".to_owned())
        );
        for (field, value) in [
            ("version", json!("01.2.3")),
            ("window", json!({"timeZone": "Moon/Base"})),
            ("nodeSelector", json!({"matchExpressions": [{"key": "a", "operator": "In"}]})),
        ] {
            let mut invalid = valid.clone();
            invalid[field] = value;
            assert!(sampan_util::error::chain(&Spec::read(&invalid).unwrap_err()).contains(field), "{field}");
        }
    }
}
