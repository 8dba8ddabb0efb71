//! Defaults of replication controllers.

use sampan_api::defaults::fill::{self, Object, made};

use crate::replicas::defaults::{labels_from_template, template};

/// Sets the defaults.
pub(crate) fn apply(object: &mut Object) {
    labels_from_template(object, "");
    let Some(spec) = made(object, "spec") else { return };
    fill::absent(spec, "replicas", 1);
    template(spec);
}
