//! Lets the program delay updates of the site.

use crate::host::{self, sampan::lifecycle::updates};

/// Begins or ends the container's hold on updates. It also ends with the container. An update waits for holds only up
/// to its `holdTimeout`, and one that has already begun goes on.
pub fn hold(held: bool) {
    if host::PRESENT {
        updates::hold(held);
    }
}
