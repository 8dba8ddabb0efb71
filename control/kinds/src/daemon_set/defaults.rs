//! Defaults of daemon sets, in each version that is accepted.

use sampan_api::defaults::fill::{self, Object, made};

use crate::old::Version;
use crate::replicas::defaults::{labels_from_template, template};

/// Sets the defaults.
pub(crate) fn apply(version: Version, object: &mut Object) {
    if version == Version::Extensions {
        labels_from_template(object, "matchLabels");
    }
    let Some(spec) = made(object, "spec") else { return };
    if let Some(strategy) = made(spec, "updateStrategy") {
        let kind = if version == Version::Extensions { "OnDelete" } else { "RollingUpdate" };
        fill::zero(strategy, "type", kind);
        if fill::text(strategy, "type") == "RollingUpdate"
            && let Some(rolling) = made(strategy, "rollingUpdate")
        {
            fill::absent(rolling, "maxUnavailable", 1);
            fill::absent(rolling, "maxSurge", 0);
        }
    }
    fill::absent(spec, "revisionHistoryLimit", 10);
    template(spec);
}
