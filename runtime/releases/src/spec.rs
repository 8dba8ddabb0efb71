//! The `spec` of a Release. The API server has validated it with `definitions/own/releases.yaml`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use crate::Window;

/// The namespace of the records of releases, and of referenced objects that name none.
pub(crate) const NAMESPACE: &str = "kube-system";

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Spec {
    pub(crate) url: Option<String>,
    #[serde(rename = "ref")]
    pub(crate) reference: Ref,
    interval: Option<String>,
    timeout: Option<String>,
    pub(crate) secret_ref: Option<ObjectRef>,
    pub(crate) cert_secret_ref: Option<ObjectRef>,
    pub(crate) insecure: bool,
    pub(crate) verify: Verify,
    pub(crate) suspend: bool,
    pub(crate) allow_downgrade: bool,
    pub(crate) post_build: Option<PostBuild>,
    pub(crate) window: Window,
    hold_timeout: Option<String>,
    ready_timeout: Option<String>,
    min_ready: Option<String>,
    probation: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Ref {
    pub(crate) tag: Option<String>,
    pub(crate) semver: Option<String>,
    pub(crate) digest: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Verify {
    pub(crate) secret_ref: Option<ObjectRef>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PostBuild {
    pub(crate) substitute: BTreeMap<String, String>,
    pub(crate) substitute_from: Vec<ObjectRef>,
    pub(crate) undefined_variables: UndefinedVariables,
}

/// What a variable without a value and without a default does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) enum UndefinedVariables {
    #[default]
    Reject,
    Empty,
}

/// A reference to a Secret or a ConfigMap.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ObjectRef {
    kind: Option<String>,
    pub(crate) name: String,
    namespace: Option<String>,
    pub(crate) optional: bool,
}

impl ObjectRef {
    pub(crate) fn kind(&self) -> &str {
        self.kind.as_deref().unwrap_or("Secret")
    }

    pub(crate) fn plural(&self) -> &'static str {
        if self.kind() == "Secret" { "secrets" } else { "configmaps" }
    }

    pub(crate) fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or(NAMESPACE)
    }
}

impl std::fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}/{}", self.kind(), self.namespace(), self.name)
    }
}

impl Spec {
    pub(crate) fn interval(&self) -> Duration {
        duration(self.interval.as_deref(), 600).max(Duration::from_secs(1))
    }

    pub(crate) fn timeout(&self) -> Duration {
        duration(self.timeout.as_deref(), 60).max(Duration::from_secs(1))
    }

    pub(crate) fn hold_timeout(&self) -> Duration {
        duration(self.hold_timeout.as_deref(), 3600)
    }

    pub(crate) fn ready_timeout(&self) -> Duration {
        duration(self.ready_timeout.as_deref(), 300)
    }

    pub(crate) fn probation(&self) -> Duration {
        duration(self.probation.as_deref(), 3600)
    }

    pub(crate) fn min_ready(&self) -> Duration {
        duration(self.min_ready.as_deref(), 15)
    }
}

/// A duration as Go writes it (`1h30m`), limited to a year.
#[must_use]
pub fn duration(text: Option<&str>, default_seconds: u64) -> Duration {
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
    let Some(text) = text else { return Duration::from_secs(default_seconds) };
    // The schema's pattern leaves only one error: a duration that is too long.
    sampan_api::duration::parse(text).map_or(YEAR, |given| given.min(YEAR))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_reads_them() {
        for (text, millis) in
            [(None, 7000), (Some("0s"), 0), (Some("1m30s"), 90_000), (Some("500ms1.5m"), 90_500)]
        {
            assert_eq!(duration(text, 7), Duration::from_millis(millis), "{text:?}");
        }
        assert_eq!(duration(Some("99999999999999999999h"), 7).as_secs(), 365 * 24 * 3600);
    }
}
