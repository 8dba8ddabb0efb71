//! The `rolloutPolicy` of a Release or a Plan, with the field names of Flight Control's.

use std::time::Duration;

use sampan_api::selector::{LabelSelector, SelectorError};
use serde::Deserialize;
use serde_json::Value;

use crate::duration::{SpecDuration, duration};

/// The share of a wave that must succeed, if a policy names none.
const DEFAULT_THRESHOLD: Percent = Percent(90);
/// The time limit of a member's update, if a policy names none.
const DEFAULT_TIMEOUT_SECONDS: u64 = 24 * 3600;

/// How a rollout is divided into waves, and when it stops.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Policy {
    device_selection: DeviceSelection,
    success_threshold: Option<Percent>,
    default_update_timeout: Option<SpecDuration>,
    pub(super) disruption_budget: Option<Budget>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct DeviceSelection {
    sequence: Vec<Batch>,
}

/// What one wave takes. The default takes all.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Batch {
    pub(super) selector: Selector,
    pub(super) limit: Option<Limit>,
    success_threshold: Option<Percent>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct Selector(pub(super) LabelSelector);

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Limit {
    Count(usize),
    /// Of those that the selector matches, including the ones in earlier waves.
    Share(Percent),
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Percent(pub(super) usize);

/// How many members of each group may be updated at a time.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Budget {
    pub(super) group_by: Vec<String>,
    pub(super) max_unavailable: Option<usize>,
    pub(super) min_available: usize,
}

/// How the members stand to one version.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Those that run it.
    pub succeeded: usize,
    /// Those that have refused it or have gone back.
    pub failed: usize,
    /// Those that have a lower version or none, and have not tried it.
    pub behind: usize,
    /// Those of them that are online.
    pub behind_and_online: usize,
}

impl TryFrom<Value> for Selector {
    type Error = SelectorError;

    fn try_from(selector: Value) -> Result<Self, SelectorError> {
        LabelSelector::from_json(Some(&selector)).map(Self)
    }
}

impl TryFrom<String> for Percent {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let percent: usize = text.trim_end_matches('%').parse()?;
        Ok(Self(percent.min(100)))
    }
}

impl Policy {
    /// One wave, which stops only if all its members fail.
    #[must_use]
    pub fn all_at_once() -> Self {
        Self { success_threshold: Some(Percent(0)), ..Self::default() }
    }

    /// The number of waves, with the implied last one.
    pub(super) fn waves(&self) -> usize {
        self.device_selection.sequence.len() + 1
    }

    /// What a wave takes. The implied last one takes all that are left.
    pub(super) fn batch(&self, index: usize) -> Batch {
        self.device_selection.sequence.get(index).cloned().unwrap_or_default()
    }

    /// The percentage of a wave that must succeed.
    pub(super) fn threshold(&self, index: usize) -> usize {
        let own = self.device_selection.sequence.get(index).and_then(|batch| batch.success_threshold);
        own.or(self.success_threshold).unwrap_or(DEFAULT_THRESHOLD).0
    }

    /// Whether a version that was replaced before its waves had ended is good all the same. Those that are behind then
    /// get it without waves, so they must be no majority, and must fit into the disruption budget.
    #[must_use]
    pub fn accepts_replaced(&self, tally: Tally) -> bool {
        let threshold = self.threshold(self.waves() - 1);
        let budget = self.disruption_budget.as_ref().and_then(|budget| budget.max_unavailable);
        let tried = tally.succeeded + tally.failed;
        let meets_threshold = tally.succeeded > 0 && tally.succeeded * 100 >= threshold * tried;
        let fits_budget = budget.is_none_or(|most| tally.behind_and_online <= most);
        meets_threshold && tally.succeeded >= tally.behind && fits_budget
    }

    pub(super) fn timeout(&self) -> Duration {
        duration(self.default_update_timeout, DEFAULT_TIMEOUT_SECONDS)
    }
}
