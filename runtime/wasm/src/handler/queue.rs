//! Assigns requests to instances. Pure; called under the handler's lock.

use std::collections::VecDeque;
use std::task::Waker;

/// The waiting requests and the idle instances of a handler.
pub(super) struct Queue<J> {
    waiting: VecDeque<J>,
    /// Idle instances. The one that became idle last is woken first, so that
    /// surplus ones stay idle until they end.
    idle: Vec<Offer>,
    workers: usize,
}

/// An instance that can take a request.
struct Offer {
    id: u64,
    waker: Waker,
    /// The number of its requests in progress. They wait now, but one may begin to compute at any time.
    running: usize,
}

impl<J> Default for Queue<J> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), idle: Vec::new(), workers: 0 }
    }
}

/// What happens to a request.
pub(super) enum Assignment<J> {
    /// A new instance must be started for it.
    Start(J),
    /// It is queued, and this instance must be woken for it.
    Woken(Waker),
    /// It is queued until a busy instance is free.
    Waits,
    /// The queue is full.
    Full(J),
}

impl<J> Queue<J> {
    /// Assigns a request.
    pub(super) fn assign(&mut self, job: J, max_workers: usize, max_waiting: usize) -> Assignment<J> {
        if let Some(Offer { waker, .. }) = self.idle.pop() {
            self.waiting.push_back(job);
            return Assignment::Woken(waker);
        }
        if self.workers < max_workers {
            return self.start(job);
        }
        if self.waiting.len() >= max_waiting {
            return Assignment::Full(job);
        }
        self.waiting.push_back(job);
        Assignment::Waits
    }

    /// Assigns a request that must not wait behind others.
    pub(super) fn assign_first(&mut self, job: J) -> Assignment<J> {
        let Some(at) = self.idle.iter().rposition(|offer| offer.running == 0) else { return self.start(job) };
        self.waiting.push_front(job);
        Assignment::Woken(self.idle.remove(at).waker)
    }

    /// Assigns a request to a new instance, however many there are.
    pub(super) fn start(&mut self, job: J) -> Assignment<J> {
        self.workers += 1;
        Assignment::Start(job)
    }

    /// The number of waiting requests.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Drops the waiting requests that are not `wanted`.
    pub(super) fn retain(&mut self, wanted: impl FnMut(&J) -> bool) {
        self.waiting.retain(wanted);
    }

    /// Takes back a request whose new instance does not fit yet; returns an idle instance that must be woken for it.
    pub(super) fn requeue(&mut self, job: J) -> Option<Waker> {
        self.waiting.push_back(job);
        self.idle.pop().map(|offer| offer.waker)
    }

    /// The request that has waited longest, for a new instance.
    pub(super) fn pop(&mut self) -> Option<J> {
        self.waiting.pop_front()
    }

    /// Instance `id` has room beside its `running` requests: returns the next request, or records the instance as idle.
    pub(super) fn take(&mut self, id: u64, running: usize, waker: &Waker) -> Option<J> {
        let known = self.idle.iter().position(|offer| offer.id == id);
        if let Some(job) = self.waiting.pop_front() {
            if let Some(at) = known {
                self.idle.remove(at);
            }
            return Some(job);
        }
        match known.and_then(|at| self.idle.get_mut(at)) {
            Some(known) => {
                known.waker.clone_from(waker);
                known.running = running;
            }
            None => self.idle.push(Offer { id, waker: waker.clone(), running }),
        }
        None
    }

    /// Instance `id` takes no more requests at present. If it was woken for a request, another instance gets
    /// that one: the result says how.
    pub(super) fn decline(&mut self, id: u64, max_workers: usize) -> Assignment<J> {
        self.idle.retain(|offer| offer.id != id);
        if self.waiting.is_empty() {
            return Assignment::Waits;
        }
        if let Some(Offer { waker, .. }) = self.idle.pop() {
            return Assignment::Woken(waker);
        }
        if self.workers < max_workers
            && let Some(job) = self.waiting.pop_front()
        {
            return self.start(job);
        }
        Assignment::Waits
    }

    /// Instance `id` has ended.
    pub(super) fn remove_worker(&mut self, id: u64, max_workers: usize) -> Assignment<J> {
        self.workers -= 1;
        self.decline(id, max_workers)
    }

    /// Removes and returns all idle instances, which must be woken because the container ends.
    pub(super) fn drain_idle(&mut self) -> Vec<Waker> {
        self.idle.drain(..).map(|offer| offer.waker).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assign(queue: &mut Queue<u32>, job: u32) -> String {
        name(&queue.assign(job, 2, 2))
    }

    fn name(placed: &Assignment<u32>) -> String {
        match placed {
            Assignment::Start(job) => format!("start {job}"),
            Assignment::Woken(_) => "woken".to_owned(),
            Assignment::Waits => "waits".to_owned(),
            Assignment::Full(job) => format!("full {job}"),
        }
    }

    #[test]
    fn requests_start_instances_then_wait_then_are_refused() {
        let mut queue = Queue::default();
        let placed: Vec<_> = (1..=5).map(|job| assign(&mut queue, job)).collect();
        assert_eq!(placed, ["start 1", "start 2", "waits", "waits", "full 5"]);
    }

    #[test]
    fn an_idle_instance_is_woken_rather_than_another_started() {
        let mut queue = Queue::default();
        assign(&mut queue, 1);
        assert_eq!(queue.take(7, 0, Waker::noop()), None);
        assert_eq!(assign(&mut queue, 2), "woken");
        assert_eq!(queue.take(7, 0, Waker::noop()), Some(2));
    }

    #[test]
    fn an_urgent_request_shares_no_instance_with_another() {
        let mut queue = Queue::default();
        assign(&mut queue, 1);
        queue.take(7, 1, Waker::noop());
        assert_eq!(name(&queue.assign_first(2)), "start 2");
        queue.take(7, 0, Waker::noop());
        assert_eq!(name(&queue.assign_first(3)), "woken");
    }

    #[test]
    fn a_request_that_an_instance_declines_is_sent_to_another() {
        let mut queue = Queue::default();
        assign(&mut queue, 1);
        queue.take(7, 0, Waker::noop());
        assign(&mut queue, 2);
        assert_eq!(name(&queue.decline(7, 2)), "start 2");
    }

    #[test]
    fn a_new_instance_starts_if_the_last_one_ends_while_a_request_waits() {
        let mut queue = Queue::default();
        assign(&mut queue, 1);
        assign(&mut queue, 2);
        assign(&mut queue, 3);
        assert_eq!(name(&queue.remove_worker(0, 2)), "start 3");
        assert_eq!(name(&queue.remove_worker(1, 2)), "waits");
        assert_eq!(queue.workers, 1);
    }
}
