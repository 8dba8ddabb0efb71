//! Defaults of the ports of endpoint slices.

use sampan_api::defaults::fill::{self, Object, each};

/// Sets the defaults.
pub(crate) fn apply(object: &mut Object) {
    for port in each(object, "ports") {
        fill::absent(port, "name", "");
        fill::absent(port, "protocol", "TCP");
    }
}
