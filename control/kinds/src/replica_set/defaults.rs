//! Defaults of replica sets, in each version that is accepted.

use sampan_api::defaults::fill::{self, Object, made};

use crate::old::Version;
use crate::replicas::defaults::{labels_from_template, template};

/// Sets the defaults.
pub(crate) fn apply(version: Version, object: &mut Object) {
    if version == Version::Extensions {
        labels_from_template(object, "matchLabels");
    }
    let Some(spec) = made(object, "spec") else { return };
    fill::absent(spec, "replicas", 1);
    template(spec);
}
