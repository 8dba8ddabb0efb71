//! The `spec` of a Release. The API server has validated it with `definitions/own/releases.yaml`.

use std::collections::BTreeMap;
use std::time::Duration;

use sampan_kinds::window::Window;
use sampan_rollout::duration::{SpecDuration, duration};
use serde::Deserialize;
use serde_json::Value;

/// The namespace of the records of releases, and of referenced objects that name none.
pub(crate) const NAMESPACE: &str = "kube-system";

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Spec {
    pub(crate) url: Option<String>,
    #[serde(rename = "ref")]
    pub(crate) reference: Ref,
    interval: Option<SpecDuration>,
    timeout: Option<SpecDuration>,
    pub(crate) secret_ref: Option<ObjectRef>,
    pub(crate) cert_secret_ref: Option<ObjectRef>,
    pub(crate) insecure: bool,
    pub(crate) verify: Verify,
    pub(crate) suspend: bool,
    pub(crate) allow_downgrade: bool,
    /// `None` copies the claims that the update's hooks and Jobs can write.
    pub(crate) copy_claims: Option<bool>,
    pub(crate) post_build: Option<PostBuild>,
    pub(crate) window: Window,
    hold_timeout: Option<SpecDuration>,
    ready_timeout: Option<SpecDuration>,
    min_ready: Option<SpecDuration>,
    probation: Option<SpecDuration>,
    /// These two are parsed by `fleet`, which shows their mistakes in the status.
    pub(crate) site_selector: Option<Value>,
    pub(crate) rollout_policy: Option<Value>,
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

/// The Secret in `kube-system` with the device's own values, which every Release without sites has as variables.
pub const DEVICE_SETTINGS: &str = "device-settings";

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
    /// The objects with variables. Later ones win.
    pub(crate) fn variable_sources(&self) -> Vec<ObjectRef> {
        let named = self.post_build.iter().flat_map(|post_build| &post_build.substitute_from).cloned();
        let device = ObjectRef { name: DEVICE_SETTINGS.to_owned(), optional: true, ..ObjectRef::default() };
        // The settings are those of this cluster's own device, and sites must not get its secrets.
        self.site_selector.is_none().then_some(device).into_iter().chain(named).collect()
    }

    pub(crate) fn interval(&self) -> Duration {
        duration(self.interval, 600).max(Duration::from_secs(1))
    }

    pub(crate) fn timeout(&self) -> Duration {
        duration(self.timeout, 60).max(Duration::from_secs(1))
    }

    pub(crate) fn hold_timeout(&self) -> Duration {
        duration(self.hold_timeout, 3600)
    }

    pub(crate) fn ready_timeout(&self) -> Duration {
        duration(self.ready_timeout, 300)
    }

    pub(crate) fn probation(&self) -> Duration {
        duration(self.probation, 3600)
    }

    pub(crate) fn min_ready(&self) -> Duration {
        duration(self.min_ready, 15)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sites_do_not_get_the_settings_of_the_servers_device() {
        let for_sites = Spec { site_selector: Some(serde_json::json!({})), ..Spec::default() };
        assert_eq!([Spec::default(), for_sites].map(|spec| spec.variable_sources().len()), [1, 0]);
    }

    #[test]
    fn durations_are_read_as_go_reads_them_and_an_invalid_part_is_an_error() {
        for (text, millis) in [
            (None, Some(15_000)),
            (Some("0s"), Some(0)),
            (Some("1m30s"), Some(90_000)),
            (Some("500ms1.5m"), Some(90_500)),
            (Some("99999999999999999999h"), Some(365 * 24 * 3_600_000)),
            (Some("1m5x"), None),
        ] {
            let spec = serde_json::from_value::<Spec>(serde_json::json!({"minReady": text}));
            assert_eq!(spec.ok().map(|spec| spec.min_ready()), millis.map(Duration::from_millis), "{text:?}");
        }
    }
}
