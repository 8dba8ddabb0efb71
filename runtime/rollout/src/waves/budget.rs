//! Counts how much of the disruption budgets is used, for one decision of the waves. Pure.

use std::collections::BTreeMap;

use super::Member;
use super::policy::Budget;

/// The usage of all budgets that apply. A member may begin only if each of them allows it.
pub(super) struct Usage<'a>(Vec<BudgetUsage<'a>>);

struct BudgetUsage<'a> {
    budget: &'a Budget,
    /// By the values of the budget's labels.
    groups: BTreeMap<Vec<Option<String>>, Group>,
}

#[derive(Default)]
struct Group {
    online: usize,
    /// How many of those have their turn.
    busy: usize,
}

impl<'a> Usage<'a> {
    pub(super) fn new(budgets: &[&'a Budget]) -> Self {
        Self(budgets.iter().map(|budget| BudgetUsage { budget, groups: BTreeMap::new() }).collect())
    }

    pub(super) fn count_online(&mut self, member: &Member<'_>) {
        for usage in &mut self.0 {
            usage.group(member).online += 1;
        }
    }

    pub(super) fn count_busy(&mut self, member: &Member<'_>) {
        for usage in &mut self.0 {
            usage.group(member).busy += 1;
        }
    }

    /// Whether a member may have its turn now. Without a budget, each may.
    pub(super) fn allows(&mut self, member: &Member<'_>) -> bool {
        self.0.iter_mut().all(|usage| usage.allows(member))
    }
}

impl BudgetUsage<'_> {
    fn group(&mut self, member: &Member<'_>) -> &mut Group {
        let values = self.budget.group_by.iter().map(|key| member.labels.get(key).cloned());
        self.groups.entry(values.collect()).or_default()
    }

    fn allows(&mut self, member: &Member<'_>) -> bool {
        // A member whose window is closed could not use its turn, and would keep it from the others.
        if !member.is_window_open {
            return false;
        }
        let budget = self.budget;
        let group = self.group(member);
        if budget.max_unavailable.is_some_and(|most| group.busy >= most) {
            return false;
        }
        // The member itself is still among the available ones.
        let available = group.online.saturating_sub(group.busy);
        available > budget.min_available
    }
}
