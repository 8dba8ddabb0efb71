//! The loop: it follows the map, advances each input's task, and passes messages between the tasks and the broker.
//! Nothing in it waits for one server.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use sampan_guest::net::Pollable;
use sampan_guest::problems::Reporter;
use sampan_guest::{readiness, shutdown};
use sampan_telegraf::command::{Command, Seen, Status, Target};
use sampan_telegraf::health::{Cures, Health, State};
use sampan_telegraf::requests::CURRENT;
use sampan_telegraf::settings::Settings;
use sampan_telegraf::{Broker, CHECK_INTERVAL, Now, Source, topic_level};

use crate::input::{Outlet, Task, Write};
use crate::map::{Acquisition, Input, Map, NamedFiles, Purpose};
use crate::pki::Store;
use crate::ua::Login;
use crate::{IMAGE, command};

const CURES: Cures = Cures {
    if_unreachable: "check the server, and the input's endpoint in the map",
    if_fields_fail: "check these nodes on the server, and their IDs in the map",
};
/// The longest time for an input to finish its write and close its session, and again for the outbox at a stop.
const FAREWELL: Duration = Duration::from_secs(5);
const MAX_WAITING_WRITES: usize = 32;

struct Gateway {
    started: Instant,
    data: PathBuf,
    timestamp_unit: Duration,
    broker: Broker,
    source: Source<Map>,
    named: Rc<NamedFiles>,
    store: Rc<Store>,
    tasks: Vec<Task>,
    /// The tasks that are ending, each with its deadline.
    leaving: Vec<(Task, Instant)>,
    /// The inputs that wait for the sessions of their predecessors to be closed.
    waiting: Vec<Input>,
    /// The last state by topic. It outlasts an edit, so that the pod stays ready while an input connects again.
    states: HashMap<String, State>,
    seen: Seen,
    reporter: Reporter,
}

pub fn run() -> Result<(), String> {
    // A database keeps one value for each timestamp, and a subscription may bring several in a second.
    let settings = Settings::from_environment(IMAGE, Duration::from_millis(1))?;
    let named = Rc::default();
    let mut gateway = Gateway {
        started: Instant::now(),
        broker: Broker::open(&settings)?,
        source: crate::source(Some(&settings.data), &named, Purpose::Run)?,
        named,
        store: Rc::new(Store::new(&settings.data)),
        timestamp_unit: settings.timestamp_unit,
        data: settings.data,
        tasks: Vec::new(),
        leaving: Vec::new(),
        waiting: Vec::new(),
        states: HashMap::new(),
        seen: Seen::default(),
        reporter: Reporter::default(),
    };
    gateway.load_first();
    gateway.report_problems();
    let stop = shutdown::subscribe();
    let mut check_at = Instant::now() + CHECK_INTERVAL;
    let mut was_ready = false;
    while !shutdown::requested() {
        if Instant::now() >= check_at {
            gateway.check_map()?;
            check_at = Instant::now() + CHECK_INTERVAL;
        }
        gateway.turn();
        let is_ready =
            gateway.broker.is_ready() && gateway.states.values().any(|state| *state <= State::Partial);
        if std::mem::replace(&mut was_ready, is_ready) != is_ready {
            readiness::set(is_ready);
        }
        gateway.wait(check_at, stop.as_ref());
    }
    gateway.stop();
    Ok(())
}

impl Gateway {
    fn load_first(&mut self) {
        match self.source.first() {
            Ok(map) => self.replace_map(map),
            Err(error) => log::error!("{error}"),
        }
    }

    fn check_map(&mut self) -> Result<(), String> {
        self.broker.retry();
        if self.named.take_change() {
            // A new source parses the map again, though its own files are the same.
            self.source = crate::source(Some(&self.data), &self.named, Purpose::Run)?;
            self.load_first();
        } else if let Some(map) = self.source.edited() {
            self.replace_map(map);
        }
        self.report_problems();
        Ok(())
    }

    fn report_problems(&mut self) {
        self.broker.set_map_error(self.source.error());
        let mut problems = Vec::new();
        let mut explained = Vec::new();
        for task in &self.tasks {
            problems.extend(task.loss());
            if let Some(problem) = task.problem(self.started.elapsed()) {
                problems.push(problem);
                explained.push(task.input.topic.as_str());
            }
        }
        problems.extend(self.broker.problems(CURES, &explained));
        problems.extend(self.source.problem());
        problems.extend(self.store.retry());

        self.reporter.set(problems);
    }

    /// Takes up a map. An input that is unchanged keeps its session.
    fn replace_map(&mut self, Map { mut inputs, warnings, .. }: Map) {
        warnings.iter().for_each(|warning| log::warn!("{warning}"));
        let nodes: usize = inputs.iter().map(|input| input.nodes.len()).sum();
        log::info!("loaded a map with {} inputs and {nodes} nodes", inputs.len());
        // Generating a key takes seconds, in which a connection would time out.
        if inputs.iter().any(needs_generated_identity)
            && let Err(error) = self.store.identity()
        {
            log::error!("{error}");
        }
        let mut topics = BTreeSet::new();
        let mut writable = BTreeSet::new();
        for input in &inputs {
            topics.insert(input.topic.clone());
            if input.writable().next().is_some() {
                writable.insert(input.topic.clone());
            }
        }

        self.broker
            .expect_requests(inputs.iter().any(|input| matches!(input.acquisition, Acquisition::Listen(_))));
        self.broker.subscribe(writable.iter().map(String::as_str));
        self.broker.set_devices(&topics, BTreeSet::new());
        self.states.retain(|topic, _| topics.contains(topic));
        for task in std::mem::take(&mut self.tasks) {
            if let Some(position) = inputs.iter().position(|input| *input == *task.input) {
                inputs.remove(position);
                // An input that shared its topic may be gone.
                task.mailbox.borrow_mut().has_new_health = true;
                self.tasks.push(task);
            } else {
                task.stop("the map is being replaced");
                self.leaving.push((task, Instant::now() + FAREWELL));
            }
        }
        self.waiting = inputs;
    }

    /// Does what can be done without waiting.
    fn turn(&mut self) {
        for command in self.broker.take_commands() {
            if let Err(why) = self.accept(&command) {
                self.broker.add_result(command.outcome.with(Status::Refused, &why));
            }
        }
        for (task, deadline) in &mut self.leaving {
            task.advance();
            if Instant::now() >= *deadline {
                task.abandon();
            }
            collect(task, &mut self.broker);
        }
        self.leaving.retain(|(task, _)| !task.has_ended());
        self.start_waiting();
        let mut changed = BTreeSet::new();
        let requests = self.broker.take_requests();
        for task in &mut self.tasks {
            task.mailbox.borrow_mut().requests.add(requests);
            task.advance();
            collect(task, &mut self.broker);
            if std::mem::take(&mut task.mailbox.borrow_mut().has_new_health) {
                changed.insert(task.input.topic.clone());
            }
        }
        for topic in changed {
            self.report_health(topic);
        }
        self.broker.store();
    }

    fn start_waiting(&mut self) {
        // A controller may have no room for the old session and the new one.
        let is_free = |input: &mut Input| {
            self.leaving.iter().all(|(task, _)| task.input.server.endpoint != input.server.endpoint)
        };
        for input in self.waiting.extract_if(.., is_free) {
            let topic = self.broker.topic(&input.topic, "readings");
            let current_topic = self.broker.topic(&input.topic, CURRENT);
            let outlet =
                Outlet { started: self.started, topic, current_topic, timestamp_unit: self.timestamp_unit };
            self.tasks.push(Task::start(input, outlet, self.store.clone()));
        }
    }

    fn report_health(&mut self, topic: String) {
        let tasks = self.tasks.iter().filter(|task| task.input.topic == topic);
        let mailboxes: Vec<_> = tasks.map(|task| task.mailbox.borrow()).collect();
        if let Some(health) = Health::combine(mailboxes.iter().filter_map(|mailbox| mailbox.health.as_ref()))
        {
            self.states.insert(topic.clone(), health.state);
            self.broker.set_health(&topic, health);
        }
    }

    /// Hands a command to its input, or says why not.
    fn accept(&mut self, command: &Command) -> Result<(), String> {
        let is_target = |input: &Input| input.topic == command.outcome.topic;
        let found = self.tasks.iter().filter(|task| is_target(&task.input)).find_map(|task| {
            let node = task.input.writable().find(|node| topic_level(&node.name) == command.outcome.field)?;
            Some((task, node, node.range.as_ref()?))
        });
        let Some((task, node, range)) = found else {
            if self.waiting.iter().any(is_target)
                || self.leaving.iter().any(|(task, _)| is_target(&task.input))
            {
                return Err("the input is being stopped or replaced".into());
            }
            return Err("the map has no writable node of this name".into());
        };
        let mut mailbox = task.mailbox.borrow_mut();
        let target = Target { field: &node.name, requires_timestamp: task.input.requires_timestamp };
        let accepted = command.accept(target, &mut self.seen, Now::since(self.started), |value| {
            command::check_range(value, range)?;
            if !mailbox.is_connected {
                return Err("the server is unreachable".into());
            }
            if mailbox.writes.len() >= MAX_WAITING_WRITES {
                return Err(format!("{MAX_WAITING_WRITES} commands are waiting"));
            }
            Ok(value.clone())
        })?;
        mailbox.writes.push_back(Write {
            address: node.address.clone(),
            value: accepted.write,
            outcome: accepted.outcome,
            deadline: Instant::now() + accepted.lifetime,
        });
        Ok(())
    }

    /// Waits until the broker or a task has something to do, at most until the deadline.
    fn wait(&mut self, deadline: Instant, stop: Option<&Pollable>) {
        let tasks = || self.tasks.iter().chain(self.leaving.iter().map(|(task, _)| task));
        let wakeups = tasks().filter_map(|task| task.socket.wake_at());
        let deadline =
            wakeups.chain(self.leaving.iter().map(|(_, deadline)| *deadline)).fold(deadline, Instant::min);
        let pollables: Vec<_> = tasks().flat_map(|task| task.socket.pollables()).collect();
        let time = deadline.saturating_duration_since(Instant::now()).min(self.broker.longest_pause());
        self.broker.poll(time, &pollables.iter().chain(stop).collect::<Vec<_>>());
    }

    /// Gives each command its result, closes the sessions, and gives the broker what it can take.
    fn stop(mut self) {
        let time = shutdown::grace_left().map_or(FAREWELL, |grace| FAREWELL.min(grace / 3));
        let deadline = Instant::now() + time;
        self.waiting.clear();
        for task in self.tasks.drain(..) {
            task.stop("the poller is stopping");
            self.leaving.push((task, deadline));
        }
        self.turn();
        while !self.leaving.is_empty() {
            self.wait(Instant::now() + time, None);
            self.turn();
        }
        self.broker.close(time);
    }
}

fn needs_generated_identity(input: &Input) -> bool {
    let server = &input.server;
    server.identity.is_none() && (server.may_sign() || server.login == Login::Certificate(None))
}

fn collect(task: &Task, broker: &mut Broker) {
    let mut mailbox = task.mailbox.borrow_mut();
    std::mem::take(&mut mailbox.messages).into_iter().for_each(|message| broker.add(message));
    broker.send_unstored(std::mem::take(&mut mailbox.current));
    mailbox.results.drain(..).for_each(|outcome| broker.add_result(outcome));
}
