//! Notice that the container is being stopped. A program that calls these functions gets the pod's
//! `terminationGracePeriodSeconds` to finish, as on Linux after SIGTERM; any other program is stopped at once.

use std::time::Duration;

use crate::host::{self, sampan::lifecycle::shutdown};

/// Waits for this time, or until the container must stop; returns whether it must stop.
pub fn within(time: Duration) -> bool {
    if host::PRESENT {
        return host::wait(&shutdown::subscribe(), time);
    }
    std::thread::sleep(time);
    false
}

/// A pollable that is ready once the container must stop, to wait for it together with other things; `None` outside a pod.
pub fn subscribe() -> Option<crate::net::Pollable> {
    host::PRESENT.then(shutdown::subscribe)
}

/// Whether the container must stop.
pub fn requested() -> bool {
    host::PRESENT && shutdown::requested()
}

/// The time until the container is killed; `None` until it must stop.
pub fn grace_left() -> Option<Duration> {
    host::PRESENT.then(shutdown::grace_left)?.map(Duration::from_millis)
}
