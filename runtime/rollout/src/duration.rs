//! Durations in the specs of Releases and Plans.

use std::time::Duration;

use sampan_api::duration::{InvalidDuration, parse_capped};
use serde::Deserialize;

/// The longest duration. With it, adding a user's duration to a timestamp cannot overflow.
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// A duration in the spec of a Release or a Plan, as Go writes it (`1h30m`). One above a year counts as a year.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct SpecDuration(Duration);

impl TryFrom<String> for SpecDuration {
    type Error = InvalidDuration;

    fn try_from(text: String) -> Result<Self, InvalidDuration> {
        parse_capped(&text, YEAR).map(Self)
    }
}

/// The duration of an optional field.
#[must_use]
pub fn duration(field: Option<SpecDuration>, default_seconds: u64) -> Duration {
    field.map_or(Duration::from_secs(default_seconds), |given| given.0)
}
