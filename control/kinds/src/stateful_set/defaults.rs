//! Defaults of stateful sets, in each version that is accepted.

use sampan_api::defaults::fill::{self, Object, each, made};

use crate::old::Version;
use crate::replicas::defaults::{labels_from_template, template};

/// Sets the defaults.
pub(crate) fn apply(version: Version, object: &mut Object) {
    if version == Version::AppsBeta1 {
        labels_from_template(object, "matchLabels");
    }
    let Some(spec) = made(object, "spec") else { return };
    fill::zero(spec, "podManagementPolicy", "OrderedReady");
    if let Some(strategy) = made(spec, "updateStrategy") {
        let kind = if version == Version::AppsBeta1 { "OnDelete" } else { "RollingUpdate" };
        fill::zero(strategy, "type", kind);
        if fill::text(strategy, "type") == "RollingUpdate"
            && let Some(rolling) = made(strategy, "rollingUpdate")
        {
            fill::absent(rolling, "partition", 0);
            fill::absent(rolling, "maxUnavailable", 1);
        }
    }
    if let Some(policy) = made(spec, "persistentVolumeClaimRetentionPolicy") {
        fill::zero(policy, "whenDeleted", "Retain");
        fill::zero(policy, "whenScaled", "Retain");
    }
    fill::absent(spec, "replicas", 1);
    fill::absent(spec, "revisionHistoryLimit", 10);
    for claim in each(spec, "volumeClaimTemplates") {
        fill::absent(claim, "apiVersion", "v1");
        fill::absent(claim, "kind", "PersistentVolumeClaim");
        if let Some(spec) = made(claim, "spec") {
            fill::absent(spec, "volumeMode", "Filesystem");
        }
        if let Some(status) = made(claim, "status") {
            fill::zero(status, "phase", "Pending");
        }
    }
    template(spec);
}
