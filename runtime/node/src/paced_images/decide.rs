//! The decisions about a paced pull: whether it may begin, what its caller gets meanwhile, whether its failure delays the
//! next one, and whether its size is counted. Pure.

use std::time::Duration;

use sampan_cri::{ImageError, ImageInfo};
use sampan_meter::Wait;

/// The handler of the Linux runtime's images.
pub(super) const LINUX: &str = "oci";

/// Why an image must not be pulled now.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// The node has reached its data cap.
    DataCap(Wait),
    /// Earlier pulls have failed, and this much of the pause is left.
    Backoff(Duration),
}

/// What a call does while there is an [`Obstacle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WhileBlocked {
    /// It returns the node's copy.
    UseCopy,
    /// It fails at once.
    Refuse,
    /// It waits for the obstacle to pass, and fails if that takes too long.
    Wait,
}

/// What is known when a pull has failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failure {
    /// Whether the error is [`ImageError::Unreachable`].
    pub(super) is_unreachable: bool,
    /// Whether the node has downloaded anything since the pull began.
    pub(super) has_cost_bytes: bool,
    /// Whether there is an [`Obstacle`] now.
    pub(super) is_blocked: bool,
}

/// What a [`Failure`] means for the next pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterFailure {
    /// The back-off stays as it is.
    Nothing,
    /// The back-off begins, or grows.
    BackOff,
    /// The same, unless the node has a copy. The pod starts from that, so the pull is not repeated.
    BackOffWithoutCopy,
}

impl Obstacle {
    pub(super) fn into_error(self, reference: &str) -> ImageError {
        let name = reference.to_owned();
        match self {
            // With this error the kubelet may use the node's copy, as it does without a registry.
            Self::DataCap(wait) => ImageError::Unreachable { name, why: wait.to_string() },
            Self::Backoff(pause) => {
                // Rounded up, so that the message never says "in 0 s".
                let seconds = pause.as_secs() + 1;
                let why = format!(
                    "earlier pulls have failed; to spare the data plan, the next begins in {seconds} s"
                );
                ImageError::Pull { name, why }
            }
        }
    }
}

/// The obstacle, given the meter's allowance and what is left of the image's pause.
pub(super) fn obstacle(allowance: Result<u64, Wait>, pause: Duration) -> Option<Obstacle> {
    // The cap comes first, because only its error lets a pod start from the node's copy.
    if let Err(wait) = allowance {
        return Some(Obstacle::DataCap(wait));
    }
    if pause.is_zero() {
        return None;
    }
    Some(Obstacle::Backoff(pause))
}

/// What a blocked call does, given the node's copy of the image.
pub(super) fn while_blocked(obstacle: &Obstacle, copy: Option<&ImageInfo>) -> WhileBlocked {
    let Some(copy) = copy else { return WhileBlocked::Wait };
    // An embedded or imported image is never downloaded.
    if copy.pinned {
        return WhileBlocked::UseCopy;
    }
    match obstacle {
        // Waiting would only delay a pod that can start from the copy.
        Obstacle::DataCap(_) => WhileBlocked::Refuse,
        Obstacle::Backoff(_) => WhileBlocked::Wait,
    }
}

/// Whether a failure delays the next pull.
pub(super) fn after_failure(failure: Failure) -> AfterFailure {
    // The cap has broken the pull off, or another pod that shares the pull has recorded its failure.
    if failure.is_blocked {
        return AfterFailure::Nothing;
    }
    if !failure.is_unreachable {
        return AfterFailure::BackOff;
    }
    // An outage costs nothing, and must not delay the pull after its end.
    if !failure.has_cost_bytes {
        return AfterFailure::Nothing;
    }
    AfterFailure::BackOffWithoutCopy
}

/// Whether a pulled image's size is added to the meter. `previous` is the node's copy before the pull, and `last_counted`
/// the ID of the image that was added last.
pub(super) fn must_count(image: &ImageInfo, previous: Option<&ImageInfo>, last_counted: &str) -> bool {
    // Other downloads pass through the meter. Another program pulls Linux images, so only their size is known.
    if image.handler != LINUX {
        return false;
    }
    // The registry still has the same image, so nothing was downloaded.
    if previous.is_some_and(|previous| previous.id == image.id) {
        return false;
    }
    // Pods that share a pull count it once.
    image.id != last_counted
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_millis(9500);

    fn image(id: &str, handler: &str) -> ImageInfo {
        ImageInfo {
            id: id.to_owned(),
            names: Vec::new(),
            digests: Vec::new(),
            size_bytes: 1,
            handler: handler.to_owned(),
            pinned: false,
        }
    }

    #[test]
    fn the_cap_comes_before_a_pause_and_reads_as_an_outage() {
        let error = |allowance, pause| obstacle(allowance, pause).map(|found| found.into_error("a:1"));
        assert!(error(Ok(1), Duration::ZERO).is_none());
        for pause in [Duration::ZERO, PAUSE] {
            assert!(matches!(error(Err(Wait::Cap(1000)), pause), Some(ImageError::Unreachable { .. })));
        }
        assert!(
            matches!(error(Ok(1), PAUSE), Some(ImageError::Pull { why, .. }) if why.ends_with("in 10 s"))
        );
    }

    #[test]
    fn a_blocked_call_waits_unless_the_pod_can_start_from_a_copy() {
        let cap = Obstacle::DataCap(Wait::Cap(1000));
        let backoff = Obstacle::Backoff(PAUSE);
        let pulled = image("a", "wasm");
        let imported = ImageInfo { pinned: true, ..pulled.clone() };
        for (obstacle, copy, expected) in [
            (&cap, None, WhileBlocked::Wait),
            (&cap, Some(&pulled), WhileBlocked::Refuse),
            (&cap, Some(&imported), WhileBlocked::UseCopy),
            (&backoff, None, WhileBlocked::Wait),
            (&backoff, Some(&pulled), WhileBlocked::Wait),
            (&backoff, Some(&imported), WhileBlocked::UseCopy),
        ] {
            assert_eq!(while_blocked(obstacle, copy), expected, "{obstacle:?}, {copy:?}");
        }
    }

    #[test]
    fn a_failure_delays_the_next_pull_unless_it_was_free_or_that_is_blocked_already() {
        for (is_unreachable, has_cost_bytes, is_blocked, expected) in [
            (false, false, false, AfterFailure::BackOff),
            (false, true, false, AfterFailure::BackOff),
            (true, false, false, AfterFailure::Nothing),
            (true, true, false, AfterFailure::BackOffWithoutCopy),
            (false, false, true, AfterFailure::Nothing),
            (false, true, true, AfterFailure::Nothing),
            (true, false, true, AfterFailure::Nothing),
            (true, true, true, AfterFailure::Nothing),
        ] {
            let failure = Failure { is_unreachable, has_cost_bytes, is_blocked };
            assert_eq!(after_failure(failure), expected, "{failure:?}");
        }
    }

    #[test]
    fn only_a_new_linux_image_is_counted_and_only_once() {
        for (case, handler, previous, last_counted, expected) in [
            ("a first pull", LINUX, None, "", true),
            ("the tag has moved", LINUX, Some("old"), "old", true),
            ("the tag has not moved", LINUX, Some("new"), "", false),
            ("a shared pull", LINUX, None, "new", false),
            ("WebAssembly", "wasm", None, "", false),
        ] {
            let previous = previous.map(|id| image(id, handler));
            assert_eq!(
                must_count(&image("new", handler), previous.as_ref(), last_counted),
                expected,
                "{case}"
            );
        }
    }
}
