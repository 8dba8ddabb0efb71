//! The queue on simulated cores, with tasks that always have more to do.

use std::collections::VecDeque;

use super::*;

const SECOND: u64 = 1_000_000_000;
/// The time of a short request, and the step of the simulation.
const SHORT: u64 = 200_000;

struct Task {
    container: GroupId,
    /// The length of its turns.
    length: u64,
    ticket: Option<Ticket>,
}

#[derive(Default)]
struct Machine {
    queue: RunQueue,
    now: u64,
    /// The tasks in tokio's queue.
    woken: VecDeque<Task>,
    waiting: BTreeMap<Ticket, Task>,
    /// The tasks on the cores, with the ends of their turns.
    running: Vec<(u64, Task)>,
}

fn request(millis: u64) -> ContainerResources {
    ContainerResources { cpu_request_millis: Some(millis), ..Default::default() }
}

fn limit(millis: u64) -> ContainerResources {
    ContainerResources { cpu_limit_millis: Some(millis), ..Default::default() }
}

impl Machine {
    fn new(cores: usize) -> Self {
        Self { queue: RunQueue::new(cores), ..Self::default() }
    }

    fn add(&mut self, pod: Option<GroupId>, resources: ContainerResources, load: (usize, u64)) -> GroupId {
        let (tasks, length) = load;
        let container = self.queue.add(pod);
        self.queue.set(container, &resources, self.now);
        self.woken.extend((0..tasks).map(|_| Task { container, length, ticket: None }));
        container
    }

    fn enqueue(&mut self, task: Task) {
        let ticket = self.queue.enqueue(task.container, Priority::Normal, Waker::noop().clone(), self.now);
        self.waiting.insert(ticket, Task { ticket: Some(ticket), ..task });
    }

    fn wake(&mut self, grant: fn(&mut RunQueue, u64) -> Option<Waker>) {
        if grant(&mut self.queue, self.now).is_some() {
            let (ticket, _) = self.queue.turns.last().unwrap();
            self.woken.push_back(self.waiting.remove(ticket).unwrap());
        }
    }

    fn step(&mut self) {
        let now = self.now;
        let ended: Vec<_> = self.running.extract_if(.., |(end, _)| *end <= now).collect();
        for (_, mut task) in ended {
            self.queue.end(task.container, task.ticket.take().unwrap(), task.length, now);
            if task.length == TIME_SLICE {
                self.enqueue(task);
            } else {
                self.wake(RunQueue::hand_over);
                self.woken.push_back(task);
            }
        }
        while self.running.len() < self.queue.cores {
            if self.woken.is_empty() {
                self.wake(RunQueue::dispatch);
            }
            let Some(mut task) = self.woken.pop_front() else { break };
            task.ticket = task.ticket.or_else(|| self.queue.try_begin(task.container, Priority::Normal, now));
            match task.ticket {
                Some(_) => self.running.push((now + task.length, task)),
                None => self.enqueue(task),
            }
        }
        self.now += SHORT;
    }

    /// Checks the thousandths of a core that containers get after the first second, to 3 %.
    #[track_caller]
    fn assert_usage(&mut self, expected: &[(GroupId, u64)]) {
        (0..SECOND / SHORT).for_each(|_| self.step());
        let before: Vec<u64> = expected.iter().map(|(id, _)| self.queue.used(*id)).collect();
        (0..4 * SECOND / SHORT).for_each(|_| self.step());
        for ((id, millis), before) in expected.iter().zip(before) {
            let used = (self.queue.used(*id) - before) * 1000 / (4 * SECOND);
            assert!(used.abs_diff(*millis) <= millis * 3 / 100, "{id:?} got {used}m instead of {millis}m");
        }
    }
}

const IDLE: (usize, u64) = (0, 0);
const LOOP: (usize, u64) = (1, TIME_SLICE);
const LOADS: [(usize, u64); 4] = [LOOP, (32, TIME_SLICE), (2, SHORT), (32, SHORT)];

#[test]
fn a_core_is_shared_by_requests_whatever_the_number_and_the_length_of_tasks() {
    for large_load in LOADS {
        for small_load in LOADS {
            let mut machine = Machine::new(1);
            let large = machine.add(None, request(800), large_load);
            let small = machine.add(None, request(100), small_load);
            machine.assert_usage(&[(large, 889), (small, 111)]);
        }
    }
}

#[test]
fn what_a_container_cannot_use_is_shared_by_the_others() {
    let mut machine = Machine::new(2);
    let command = machine.add(None, request(1500), LOOP);
    let large = machine.add(None, request(300), (2, TIME_SLICE));
    let small = machine.add(None, request(100), (32, TIME_SLICE));
    machine.assert_usage(&[(command, 1000), (large, 750), (small, 250)]);
}

#[test]
fn time_on_an_idle_node_is_not_held_against_a_container() {
    for load in LOADS {
        let mut machine = Machine::new(1);
        let early = machine.add(None, request(100), load);
        machine.assert_usage(&[(early, 1000)]);
        let late = machine.add(None, request(100), load);
        machine.assert_usage(&[(early, 500), (late, 500)]);
    }
}

#[test]
fn the_short_requests_of_a_sole_container_do_not_wait() {
    let mut machine = Machine::new(2);
    let sole = machine.add(None, request(100), (8, SHORT));
    machine.assert_usage(&[(sole, 2000)]);
    for _ in 0..100 {
        machine.step();
        assert!(machine.waiting.is_empty());
    }
}

#[test]
fn a_container_gets_its_limit_and_no_more() {
    for load in LOADS {
        for millis in [10, 100, 900] {
            let mut machine = Machine::new(2);
            let limited = machine.add(None, limit(millis), load);
            machine.assert_usage(&[(limited, millis)]);
        }
    }
}

#[test]
fn the_busy_containers_of_a_pod_share_its_limit_and_its_request() {
    for resources in [ContainerResources { cpu_limit_millis: Some(400), ..request(4000) }, request(400)] {
        let mut machine = Machine::new(1);
        let pod = machine.add(None, resources, IDLE);
        machine.add(Some(pod), request(200), IDLE);
        let large = machine.add(Some(pod), request(60), LOOP);
        let small = machine.add(Some(pod), request(20), LOOP);
        let other = machine.add(None, request(600), LOOP);
        machine.assert_usage(&[(large, 300), (small, 100), (other, 600)]);
    }
}

#[test]
fn an_urgent_task_runs_in_a_throttled_container_up_to_a_debt() {
    let mut machine = Machine::new(1);
    let id = machine.add(None, limit(10), IDLE);
    let queue = &mut machine.queue;
    queue.charge(id, 2 * TIME_SLICE, 0);
    assert!(queue.try_begin(id, Priority::Normal, 0).is_none());
    let ticket = queue.try_begin(id, Priority::Urgent, 0).unwrap();
    queue.end(id, ticket, URGENT_TIME, 0);
    assert!(queue.try_begin(id, Priority::Urgent, 0).is_none());

    // It then waits only for the debt beyond that, and not behind earlier tasks.
    let normal = queue.enqueue(id, Priority::Normal, Waker::noop().clone(), 0);
    let urgent = queue.enqueue(id, Priority::Urgent, Waker::noop().clone(), 0);
    let repaid = 2 * TIME_SLICE * 100;
    assert!(queue.dispatch(repaid - 1).is_none());
    assert!(queue.dispatch(repaid).is_some());
    assert!(queue.waker_mut(id, urgent).is_none());
    queue.end(id, urgent, 0, repaid);
    assert!(queue.dispatch(repaid).is_none());
    assert!(queue.waker_mut(id, normal).is_some());
}

#[test]
fn a_turn_that_does_not_end_gives_up_its_core() {
    let mut queue = RunQueue::new(1);
    let id = queue.add(None);
    queue.try_begin(id, Priority::Normal, 0).unwrap();
    queue.enqueue(id, Priority::Normal, Waker::noop().clone(), 0);
    assert!(queue.dispatch(0).is_none());
    assert_eq!(queue.next_dispatch(0), Some(Duration::from_nanos(MAX_PAUSE)));
    assert!(queue.dispatch(TURN_TIMEOUT).is_some());
    assert_eq!(queue.next_dispatch(TURN_TIMEOUT), None);
}
