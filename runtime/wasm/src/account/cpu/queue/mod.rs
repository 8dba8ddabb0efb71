//! Decides which task runs next: weighted fair queueing of containers, within their limits. Pure: times are arguments, in
//! nanoseconds since some start.
//!
//! A container's *virtual time* is its CPU time divided by its weight. Its tasks run at once unless it is throttled, or a
//! time slice ahead of the queue's virtual time; then they wait in order. A core that has nothing else to do takes the
//! waiting container with the least virtual time, and only that moves the queue's own time on. So the queue need not know
//! which tasks are ready in tokio's runtimes.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;
use std::time::Duration;

use sampan_cri::{ContainerResources, CpuThrottling};

use super::limit::Limit;
use super::throttling::Throttling;

/// The length of a full turn. It spans many yields of a guest, because giving up the thread is costly.
pub(super) const TIME_SLICE: u64 = 2_000_000;
/// The CPU time that an urgent task gets ahead of others, and the debt up to which a limit does not stop it.
pub(super) const URGENT_TIME: u64 = 50_000_000;
/// The most CPU time that a container can catch up on, after it has used less than its share.
const MAX_LAG: u64 = 20_000_000;
/// A turn no longer occupies a core after this time: its thread is blocked, or its task is not polled. On an overloaded
/// machine, the kernel holds a thread of guests back for some tenths of a second, which must not cost a container its share.
const TURN_TIMEOUT: u64 = 1_000_000_000;
/// The longest time between two looks at waiting containers, so that a raised limit soon takes effect.
const MAX_PAUSE: u64 = 200_000_000;
/// For how long after it has waited a container takes its part of its pod's weight.
const BUSY_WINDOW: u64 = 200_000_000;
/// The least weight, and that of a container without a request, in thousandths of a core.
const MIN_WEIGHT: u64 = 10;

/// Whether work waits behind a container's other work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// It goes first, as a probe must: a container that is busy or throttled is not dead.
    Urgent,
    /// It waits.
    Normal,
}

/// Identifies a container or a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupId(usize);

/// Identifies one turn of a task, from when it is asked for. A container's least one is granted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(Priority, u64);

/// Where a container with waiting tasks is.
#[derive(Clone, Copy, Debug)]
enum Position {
    Ready(u128),
    Throttled(u64),
}

/// A container, or a pod. Of a pod, only the members, the limit and the request are used.
#[derive(Debug, Default)]
struct Group {
    pod: Option<GroupId>,
    members: Vec<GroupId>,
    limit: Limit,
    request: Option<u64>,
    used: u64,
    throttling: Throttling,
    virtual_time: u128,
    /// The virtual time that the queue must have reached for its tasks to run at once.
    eligible_at: u128,
    waiting: BTreeMap<Ticket, Waker>,
    position: Option<Position>,
    busy_until: u64,
}

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct RunQueue {
    cores: usize,
    groups: Vec<Group>,
    unused_ids: Vec<GroupId>,
    last_ticket: u64,
    virtual_time: u128,
    /// The containers that wait for a core, by their virtual time.
    ready: BTreeSet<(u128, GroupId)>,
    /// The containers that wait for their limit, by when it lets them run.
    throttled: BTreeSet<(u64, GroupId)>,
    /// The turns that were granted and have not ended, with the times of the grants.
    turns: Vec<(Ticket, u64)>,
    /// The container that has last moved the virtual time on, if no other has had a turn since.
    alone: Option<GroupId>,
}

impl Group {
    fn own_weight(&self) -> u64 {
        self.request.unwrap_or(0).clamp(MIN_WEIGHT, u32::MAX.into())
    }
}

impl RunQueue {
    pub(super) fn new(cores: usize) -> Self {
        Self { cores: cores.max(1), ..Self::default() }
    }

    /// Adds a container of `pod`, or else a pod.
    pub(super) fn add(&mut self, pod: Option<GroupId>) -> GroupId {
        let group = Group { pod, ..Group::default() };
        let id = self.unused_ids.pop().unwrap_or(GroupId(self.groups.len()));
        match self.groups.get_mut(id.0) {
            Some(unused) => *unused = group,
            None => self.groups.push(group),
        }
        if let Some(pod) = self.pod_mut(id) {
            pod.members.push(id);
        }
        id
    }

    /// Removes a container without tasks, or a pod without containers.
    pub(super) fn remove(&mut self, id: GroupId) {
        if let Some(pod) = self.pod_mut(id) {
            pod.members.retain(|member| *member != id);
        }
        if let Some(group) = self.groups.get_mut(id.0) {
            *group = Group::default();
            self.unused_ids.push(id);
        }
    }

    pub(super) fn set(&mut self, id: GroupId, resources: &ContainerResources, now: u64) {
        let Some(group) = self.groups.get_mut(id.0) else { return };
        group.limit.set(resources.cpu_limit_millis, now);
        group.request = resources.cpu_request_millis.or(resources.cpu_limit_millis);
        for member in group.members.clone() {
            self.reposition(member, now);
        }
        self.reposition(id, now);
    }

    pub(super) fn used(&self, id: GroupId) -> u64 {
        self.groups.get(id.0).map_or(0, |group| group.used)
    }

    pub(super) fn throttling(&self, id: GroupId) -> Option<CpuThrottling> {
        Some(self.groups.get(id.0)?.throttling.counters).filter(|counters| counters.periods > 0)
    }

    pub(super) fn has_waiting_tasks(&self, id: GroupId) -> bool {
        self.groups.get(id.0).is_some_and(|group| !group.waiting.is_empty())
    }

    pub(super) fn is_contended(&self, id: GroupId, now: u64) -> bool {
        self.has_waiting_tasks(id) || self.allowed_at(id, Priority::Normal) > now
    }

    /// Begins a turn, unless the task must wait for one.
    pub(super) fn try_begin(&mut self, id: GroupId, priority: Priority, now: u64) -> Option<Ticket> {
        if self.allowed_at(id, priority) > now {
            return None;
        }
        // What a limit allows goes to the tasks that have waited for it.
        if priority == Priority::Normal
            && matches!(self.groups.get(id.0)?.position, Some(Position::Throttled(_)))
        {
            return None;
        }
        if priority == Priority::Normal && self.is_ahead(id) {
            self.release_throttled(now);
            let has_rivals = self.alone != Some(id) || self.ready.iter().any(|(_, other)| *other != id);
            if has_rivals {
                return None;
            }
            self.advance_to(id);
        }
        let ticket = self.next_ticket(priority);
        self.occupy_core(id, ticket, now);
        Some(ticket)
    }

    /// Makes a task wait. It is woken when its turn has begun.
    pub(super) fn enqueue(&mut self, id: GroupId, priority: Priority, waker: Waker, now: u64) -> Ticket {
        let ticket = self.next_ticket(priority);
        if let Some(group) = self.groups.get_mut(id.0) {
            group.waiting.insert(ticket, waker);
        }
        self.reposition(id, now);
        ticket
    }

    /// The waker of a task that still waits.
    pub(super) fn waker_mut(&mut self, id: GroupId, ticket: Ticket) -> Option<&mut Waker> {
        self.groups.get_mut(id.0)?.waiting.get_mut(&ticket)
    }

    /// Ends a turn that has used so much CPU time, or the wait for it.
    pub(super) fn end(&mut self, id: GroupId, ticket: Ticket, used: u64, now: u64) {
        self.turns.retain(|(other, _)| *other != ticket);
        if let Some(group) = self.groups.get_mut(id.0) {
            group.waiting.remove(&ticket);
        }
        self.charge(id, used, now);
    }

    /// Counts CPU time against a container's share, its limit and its pod's limit.
    pub(super) fn charge(&mut self, id: GroupId, used: u64, now: u64) {
        let scale = u128::from(u64::from(u32::MAX) / self.weight(id, now));
        self.limit_lag(id, self.virtual_time.saturating_sub(u128::from(MAX_LAG) * scale), now);
        if let Some(pod) = self.pod_mut(id) {
            pod.limit.charge(used, now);
        }
        let pod_allows_at = self.pod(id).map_or(0, |pod| pod.limit.allows_at(0));
        let Some(group) = self.groups.get_mut(id.0) else { return };
        group.used += used;
        group.virtual_time += u128::from(used) * scale;
        group.eligible_at = group.virtual_time.saturating_sub(u128::from(TIME_SLICE) * scale);
        if group.limit.is_set() {
            group.limit.charge(used, now);
            let debt = group.limit.allows_at(0).max(pod_allows_at).checked_sub(now);
            group.throttling.record(now, debt.map(Duration::from_nanos));
        }
        self.reposition(id, now);
    }

    /// Passes a free core to the next waiting task, if its container is not ahead. The thread may have other work.
    pub(super) fn hand_over(&mut self, now: u64) -> Option<Waker> {
        let id = self.first_ready(now).filter(|id| !self.is_ahead(*id))?;
        self.grant(id, now)
    }

    /// Passes a free core to the next waiting task, because a thread has nothing else to do.
    pub(super) fn dispatch(&mut self, now: u64) -> Option<Waker> {
        let id = self.first_ready(now)?;
        let waker = self.grant(id, now)?;
        self.advance_to(id);
        Some(waker)
    }

    /// The time after which [`Self::dispatch`] must be called even if no turn has ended; `None` if no task waits.
    pub(super) fn next_dispatch(&self, now: u64) -> Option<Duration> {
        let for_limit = self.throttled.first().map(|(at, _)| at.saturating_sub(now).min(MAX_PAUSE));
        let for_core = self.ready.first().map(|_| MAX_PAUSE);
        for_limit.into_iter().chain(for_core).min().map(Duration::from_nanos)
    }

    /// The container that gets the next free core.
    pub(super) fn first_ready(&mut self, now: u64) -> Option<GroupId> {
        self.release_throttled(now);
        loop {
            let &(_, id) = self.ready.first()?;
            if self.first_allowed_at(id) <= now {
                return Some(id);
            }
            // Another container of its pod has used up their limit.
            self.reposition(id, now);
        }
    }

    fn release_throttled(&mut self, now: u64) {
        while let Some(&(at, id)) = self.throttled.first()
            && at <= now
        {
            self.reposition(id, now);
        }
    }

    /// Moves a container that has fallen behind up to the virtual time `earliest`. The others of its pod move with it, so that
    /// they keep their order while their pod's limit holds them all back.
    fn limit_lag(&mut self, id: GroupId, earliest: u128, now: u64) {
        let Some(group) = self.groups.get_mut(id.0).filter(|group| group.virtual_time < earliest) else {
            return;
        };
        let step = earliest - group.virtual_time;
        group.virtual_time = earliest;
        let members = self.pod(id).into_iter().flat_map(|pod| &pod.members);
        let others: Vec<GroupId> = members.copied().filter(|member| *member != id).collect();
        for other in others {
            if let Some(group) = self.groups.get_mut(other.0) {
                group.virtual_time += step.min(self.virtual_time.saturating_sub(group.virtual_time));
            }
            self.reposition(other, now);
        }
    }

    fn grant(&mut self, id: GroupId, now: u64) -> Option<Waker> {
        self.turns.retain(|(_, granted)| now < granted + TURN_TIMEOUT);
        if self.turns.len() >= self.cores {
            return None;
        }
        let group = self.groups.get_mut(id.0)?;
        let (ticket, waker) = group.waiting.pop_first()?;
        group.busy_until = now + BUSY_WINDOW;
        self.occupy_core(id, ticket, now);
        self.reposition(id, now);
        Some(waker)
    }

    fn occupy_core(&mut self, id: GroupId, ticket: Ticket, now: u64) {
        self.turns.push((ticket, now));
        if self.alone != Some(id) {
            self.alone = None;
        }
    }

    fn advance_to(&mut self, id: GroupId) {
        let Some(group) = self.groups.get(id.0) else { return };
        self.virtual_time = self.virtual_time.max(group.virtual_time);
        self.alone = Some(id);
    }

    /// Brings a container's entry among the ready or the throttled ones up to date.
    fn reposition(&mut self, id: GroupId, now: u64) {
        let allowed_at = self.first_allowed_at(id);
        let Some(group) = self.groups.get_mut(id.0) else { return };
        match group.position.take() {
            Some(Position::Ready(time)) => _ = self.ready.remove(&(time, id)),
            Some(Position::Throttled(at)) => _ = self.throttled.remove(&(at, id)),
            None => {}
        }
        if group.waiting.is_empty() {
            return;
        }
        if allowed_at > now {
            group.position = Some(Position::Throttled(allowed_at));
            self.throttled.insert((allowed_at, id));
        } else {
            group.position = Some(Position::Ready(group.virtual_time));
            self.ready.insert((group.virtual_time, id));
        }
    }

    fn is_ahead(&self, id: GroupId) -> bool {
        self.groups.get(id.0).is_some_and(|group| group.eligible_at > self.virtual_time)
    }

    /// When the limits let the first waiting task of a container run.
    fn first_allowed_at(&self, id: GroupId) -> u64 {
        let first = self.groups.get(id.0).and_then(|group| group.waiting.first_key_value());
        self.allowed_at(id, first.map_or(Priority::Normal, |(Ticket(priority, _), _)| *priority))
    }

    /// When the limits of a container and of its pod let a task run.
    fn allowed_at(&self, id: GroupId, priority: Priority) -> u64 {
        let overdraft = if priority == Priority::Urgent { URGENT_TIME } else { 0 };
        let of = |group: &Group| group.limit.allows_at(overdraft);
        self.groups.get(id.0).map_or(0, of).max(self.pod(id).map_or(0, of))
    }

    /// A container's weight. As with control groups, a pod's busy containers divide its weight in the ratio of their own.
    fn weight(&self, id: GroupId, now: u64) -> u64 {
        let own = self.groups.get(id.0).map_or(MIN_WEIGHT, Group::own_weight);
        let Some(pod) = self.pod(id).filter(|pod| pod.request.is_some()) else { return own };
        let others = pod.members.iter().filter(|member| **member != id);
        let others = others.filter_map(|member| self.groups.get(member.0));
        let busy = others.filter(|other| other.position.is_some() || other.busy_until > now);
        let total = own + busy.map(Group::own_weight).sum::<u64>();
        (pod.own_weight() * own / total).max(1)
    }

    fn pod(&self, id: GroupId) -> Option<&Group> {
        self.groups.get(self.groups.get(id.0)?.pod?.0)
    }

    fn pod_mut(&mut self, id: GroupId) -> Option<&mut Group> {
        let pod = self.groups.get(id.0)?.pod?;
        self.groups.get_mut(pod.0)
    }

    fn next_ticket(&mut self, priority: Priority) -> Ticket {
        self.last_ticket += 1;
        Ticket(priority, self.last_ticket)
    }
}
