//! The limits of handlers, and the annotations that change them.

use std::time::Duration;

use super::{HandlerError, REUSE_ANNOTATION, TIMEOUT_ANNOTATION};
use crate::container::Container;
use crate::guest::Instantiator;

/// The settings of all handlers.
#[derive(Clone, Debug)]
pub struct HandlerSettings {
    /// The time limit for a guest's response headers; the annotation
    /// `sampan.dev/request-timeout` overrides it.
    pub request_timeout: Duration,
    /// How long an idle instance is kept warm.
    pub idle_timeout: Duration,
    /// If the start of an instance and its first request take this much CPU time, one such instance stays beyond
    /// `idle_timeout`, until its memory is needed.
    pub costly_start: Duration,
    /// How many instances a component may have at the same time.
    pub max_instances: usize,
    /// After how many requests an instance that may be reused is replaced by a new one.
    pub max_reuse: usize,
    /// How many requests an instance of WASI 0.3 serves at the same time (0.2 allows only one).
    pub max_concurrent: usize,
    /// How many requests of one container may wait for an instance.
    pub max_waiting: usize,
}

impl Default for HandlerSettings {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(60),
            idle_timeout: Duration::from_secs(10),
            costly_start: Duration::from_millis(5),
            max_instances: 128,
            max_reuse: 1_000,
            max_concurrent: 16,
            max_waiting: 1_024,
        }
    }
}

impl HandlerSettings {
    /// The settings of a container, which its annotations may change.
    ///
    /// # Errors
    /// When the timeout annotation is not a positive duration.
    pub(crate) fn of_container(&self, container: &Container) -> Result<Self, HandlerError> {
        let Some(text) = container.config.annotations.get(TIMEOUT_ANNOTATION) else {
            return Ok(self.clone());
        };
        // The upper limit keeps the sum with the clock from overflowing.
        let allowed = Duration::from_nanos(1)..=Duration::from_secs(u32::MAX.into());
        match sampan_api::duration::parse_or_seconds(text) {
            Ok(request_timeout) if allowed.contains(&request_timeout) => {
                Ok(Self { request_timeout, ..self.clone() })
            }
            _ => Err(HandlerError::InvalidTimeout(text.clone())),
        }
    }

    /// The settings of one of its components. A handler of WASI 0.3 must expect to be reused; any other instance is
    /// only reused if the module or the pod allows it.
    ///
    /// # Errors
    /// When the reuse annotation is neither `true` nor `false`.
    pub(crate) fn of_component(&self, component: &Instantiator) -> Result<Self, HandlerError> {
        let program = &component.program;
        let is_reused = match component.container.config.annotations.get(REUSE_ANNOTATION) {
            None => program.config.allows_reuse || program.is_p3_handler(),
            Some(text) => text.parse().map_err(|_| HandlerError::InvalidReuse(text.clone()))?,
        };
        Ok(Self { max_reuse: if is_reused { self.max_reuse } else { 1 }, ..self.clone() })
    }
}
