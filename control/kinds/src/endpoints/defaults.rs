//! Ports of endpoints are TCP unless they say otherwise.

use sampan_api::defaults::fill::{self, Object, each};

/// Sets the defaults.
pub(crate) fn apply(object: &mut Object) {
    for port in each(object, "subsets").flat_map(|subset| each(subset, "ports")) {
        fill::zero(port, "protocol", "TCP");
    }
}
