//! A CPU limit, as a token bucket. Pure: times are arguments, in nanoseconds since some start.

/// How much unused CPU time may be used later, as wall time at the limit's rate.
const BURST: u64 = 20_000_000;

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Limit {
    /// Thousandths of a core; 0 means no limit.
    millis: u64,
    /// When the CPU time that was used so far will have been earned.
    repaid_at: u64,
}

impl Limit {
    pub(super) fn is_set(&self) -> bool {
        self.millis > 0
    }

    /// Changes the rate, at which a debt is repaid from now on.
    pub(super) fn set(&mut self, millis: Option<u64>, now: u64) {
        let debt = self.repaid_at.saturating_sub(now).saturating_mul(self.millis) / 1000;
        self.millis = millis.unwrap_or(0);
        self.repaid_at = self.repaid_at.min(now) + self.time_to_earn(debt);
    }

    pub(super) fn charge(&mut self, used: u64, now: u64) {
        self.repaid_at = self.repaid_at.max(now.saturating_sub(BURST)) + self.time_to_earn(used);
    }

    /// From when on the debt is at most `overdraft` nanoseconds of CPU time.
    pub(super) fn allows_at(&self, overdraft: u64) -> u64 {
        self.repaid_at.saturating_sub(self.time_to_earn(overdraft))
    }

    fn time_to_earn(&self, cpu_time: u64) -> u64 {
        cpu_time.saturating_mul(1000).checked_div(self.millis).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000_000_000;

    #[test]
    fn idle_time_is_saved_up_only_as_far_as_the_burst_and_a_debt_follows_the_rate() {
        let mut limit = Limit::default();
        limit.set(Some(500), 0);
        limit.charge(11_000_000, HOUR);
        assert_eq!(limit.allows_at(0), HOUR + 2_000_000);
        limit.set(Some(100), HOUR);
        assert_eq!(limit.allows_at(0), HOUR + 10_000_000);
        limit.set(None, HOUR);
        assert_eq!(limit.allows_at(0), HOUR);
    }
}
