//! The task of one input: it keeps a session with its server, and leaves readings, results and its health in a mailbox.

mod discover;
mod instants;
mod item;
mod listen;
mod poll;
mod quiet;
mod write;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use sampan_guest::mqtt::Message;
use sampan_guest::problems::{Cause, ConnectionWatch, Problem};
use sampan_telegraf::command::{Outcome, Status};
use sampan_telegraf::health::{Health, State};
use sampan_telegraf::requests::Requests;
use sampan_telegraf::{Now, Timestamps};

use self::instants::Instants;
use self::listen::Listener;
pub use self::write::Write;
use crate::map::{Acquisition, Input, Node, Timestamp};
use crate::pki::Store;
use crate::reading::{self, Converted};
use crate::ua::{Client, Error, Result, Sample, Session, Socket};

/// The pause before the next connection doubles from the first to the longest.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// Servers lock an account after many failed logins.
const LONGEST_PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(30);
/// After a session that has lasted this long, the pauses begin again.
const STABLE: Duration = Duration::from_secs(10);
/// For how long a loss on the server stays a problem.
const LOSS_SHOWN: Duration = Duration::from_hours(1);

pub struct Task {
    pub input: Rc<Input>,
    pub mailbox: Rc<RefCell<Mailbox>>,
    pub socket: Rc<Socket>,
    /// `None` once it has ended.
    future: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

/// What a task and the loop tell each other.
pub struct Mailbox {
    pub messages: Vec<Message>,
    /// The responses to a request to read.
    pub current: Vec<Message>,
    pub requests: Requests,
    pub results: Vec<Outcome>,
    pub writes: VecDeque<Write>,
    /// The result of the write in progress, were it to end now.
    writing: Option<Outcome>,
    pub health: Option<Health>,
    pub has_new_health: bool,
    pub is_connected: bool,
    is_stopping: bool,
    watch: ConnectionWatch,
    /// Why the last attempt to connect has failed.
    error: Option<Error>,
    /// What the server has dropped last, with the cure, and when.
    loss: Option<(&'static str, Instant)>,
}

/// What all tasks need for their messages.
#[derive(Clone)]
pub struct Outlet {
    pub started: Instant,
    /// The whole topic of the readings.
    pub topic: String,
    /// That of the responses to a request to read.
    pub current_topic: String,
    pub timestamp_unit: Duration,
}

/// The work in one session.
struct Work<'a> {
    input: &'a Input,
    mailbox: &'a RefCell<Mailbox>,
    outlet: &'a Outlet,
    timestamps: Timestamps,
    instants: Instants,
    /// The nodes that browsing has found.
    discovered: Vec<Node>,
    /// When to browse, as long as nothing was found.
    browse_at: Instant,
    /// Why values are missing, by what they are of.
    errors: HashMap<Subject, String>,
    has_new_errors: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Subject {
    /// The index among the map's nodes and then the discovered ones.
    Node(usize),
    Events(usize),
    Discovery,
}

impl Task {
    pub fn start(input: Input, outlet: Outlet, store: Rc<Store>) -> Self {
        let input = Rc::new(input);
        let peer = format!("the server of {} at {}", input.topic, input.server.endpoint);
        let mailbox = Rc::new(RefCell::new(Mailbox {
            messages: Vec::new(),
            results: Vec::new(),
            writes: VecDeque::new(),
            writing: None,
            current: Vec::new(),
            requests: Requests::default(),
            loss: None,
            health: None,
            has_new_health: false,
            is_connected: false,
            is_stopping: false,
            watch: ConnectionWatch::new(
                peer,
                "see the log, and check the server's load and request_timeout in the map",
            ),
            error: None,
        }));
        let socket = Rc::new(Socket::default());
        let client = Client::new(input.server.clone(), input.topic.clone(), socket.clone(), store);
        let future = Box::pin(run(client, input.clone(), mailbox.clone(), socket.clone(), outlet));
        Self { input, mailbox, socket, future: Some(future) }
    }

    /// Lets the task do what it can without waiting.
    pub fn advance(&mut self) {
        let Some(future) = &mut self.future else { return };
        if future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            self.future = None;
        }
    }

    /// Asks the task to finish the write in progress and to close its session. The waiting writes are refused.
    pub fn stop(&self, why: &str) {
        let mut mailbox = self.mailbox.borrow_mut();
        mailbox.is_stopping = true;
        mailbox.is_connected = false;
        mailbox.refuse_writes(why);
    }

    /// Ends the task at once.
    pub fn abandon(&mut self) {
        self.future = None;
        self.mailbox.borrow_mut().finish_write();
    }

    pub fn has_ended(&self) -> bool {
        self.future.is_none()
    }

    /// The problem of changes that the server has dropped.
    pub fn loss(&self) -> Option<Problem> {
        let (loss, _) = self.mailbox.borrow().loss.filter(|(_, time)| time.elapsed() < LOSS_SHOWN)?;
        Some(Problem::new("MessagesDropped", Cause::Other, format!("{}: {loss}", self.input.topic)))
    }

    /// A problem beyond the server's absence, which follows from the health.
    pub fn problem(&self, now: Duration) -> Option<Problem> {
        let mailbox = self.mailbox.borrow();
        let name = &self.input.topic;
        if let Some(Error::CertificateChanged(message)) = &mailbox.error {
            // No rollback of the pod's settings would cure it.
            return Some(Problem::new("ServerCertificateChanged", Cause::Peer, format!("{name}: {message}")));
        }
        let mut problem = mailbox.watch.problem(now).filter(|problem| problem.reason != "PeerUnreachable")?;
        // Either side may be the one that refuses, and the error has its own cure.
        if problem.reason == "ConnectionRefused"
            && let Some(error) = &mailbox.error
        {
            problem.message = format!("{name}: {error}");
        }
        Some(problem)
    }
}

impl Mailbox {
    fn refuse_writes(&mut self, why: &str) {
        self.results.extend(self.writes.drain(..).map(|write| write.outcome.with(Status::Refused, why)));
    }

    fn finish_write(&mut self) {
        self.results.extend(self.writing.take());
    }

    fn set_health(&mut self, health: Health) {
        self.health = Some(health);
        self.has_new_health = true;
    }

    fn fail(&mut self, input: &Input, error: Error, now: Duration) {
        self.is_connected = false;
        self.finish_write();
        self.refuse_writes("the server is unreachable");
        match error {
            Error::Refused(_) => self.watch.refused(now, Cause::Settings, &error),
            Error::Mismatch(_) => self.watch.refused(now, Cause::Peer, &error),
            _ => self.watch.failed(now, &error),
        }
        let mut errors = BTreeMap::new();
        errors.insert(input.server.endpoint.to_string(), error.to_string());
        self.set_health(Health { state: State::Unreachable, errors });
        self.error = Some(error);
    }
}

async fn run(
    mut client: Client,
    input: Rc<Input>,
    mailbox: Rc<RefCell<Mailbox>>,
    socket: Rc<Socket>,
    outlet: Outlet,
) {
    let mut pause = FIRST_PAUSE;
    let mut work = Work::new(&input, &mailbox, &outlet);
    let mut listener = None;
    loop {
        if mailbox.borrow().is_stopping {
            return;
        }
        // Only the discovery is interrupted, because a login that is cut short would leave its session behind.
        let connected = match unless_stopped(&mailbox, client.discover()).await {
            Some(Ok(target)) => client.log_in(&target).await,
            Some(Err(error)) => Err(error),
            None => return,
        };
        let mut longest_pause = LONGEST_PAUSE;
        match connected {
            Ok(mut session) => {
                let began = Instant::now();
                if session.is_resumed
                    && let Some(listener) = &mut listener
                {
                    Listener::resume(listener);
                } else {
                    work.forget_session();
                    listener = None;
                }
                let ended = unless_stopped(&mailbox, work.run(&mut session, &mut listener)).await;
                let is_outage = matches!(&ended, Some(Err(error)) if error.is_outage());
                if let Some(Err(error)) = ended {
                    mailbox.borrow_mut().fail(&input, error, outlet.started.elapsed());
                }
                // The server goes on queueing changes and events for the subscription.
                if is_outage && listener.as_ref().is_some_and(Listener::can_resume) {
                    client.suspend(session);
                } else {
                    client.close(session).await;
                }
                if began.elapsed() >= STABLE {
                    pause = FIRST_PAUSE;
                }
            }
            Err(error) => {
                if matches!(error, Error::Refused(_) | Error::Mismatch(_)) {
                    longest_pause = LONGEST_PAUSE_AFTER_REFUSAL;
                }
                mailbox.borrow_mut().fail(&input, error, outlet.started.elapsed());
            }
        }
        socket.close();
        pause = pause.min(longest_pause);
        let until = Instant::now() + pause;
        while Instant::now() < until && !mailbox.borrow().is_stopping {
            socket.pause(until).await;
        }
        pause *= 2;
    }
}

/// Runs a future until the task must stop and has no write in progress.
async fn unless_stopped<T>(mailbox: &RefCell<Mailbox>, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|context| {
        let output = future.as_mut().poll(context).map(Some);
        let mailbox = mailbox.borrow();
        if output.is_pending() && mailbox.is_stopping && mailbox.writing.is_none() {
            Poll::Ready(None)
        } else {
            output
        }
    })
    .await
}

impl<'a> Work<'a> {
    fn new(input: &'a Input, mailbox: &'a RefCell<Mailbox>, outlet: &'a Outlet) -> Self {
        let mut timestamps = Timestamps::new(outlet.timestamp_unit);
        timestamps.are_repeated = input.style.timestamp != Timestamp::Gather;
        Self {
            input,
            mailbox,
            outlet,
            timestamps,
            instants: Instants::default(),
            discovered: Vec::new(),
            browse_at: Instant::now(),
            errors: HashMap::new(),
            has_new_errors: true,
        }
    }

    /// The times that were given out stay, since a new session reads the same values again.
    fn forget_session(&mut self) {
        let instants = std::mem::take(&mut self.instants);
        *self = Self { instants, ..Self::new(self.input, self.mailbox, self.outlet) };
    }

    /// Gets values and carries out writes, until the connection or the session fails.
    async fn run(&mut self, session: &mut Session, listener: &mut Option<Listener>) -> Result<Infallible> {
        session.prepare().await?;
        {
            let mut mailbox = self.mailbox.borrow_mut();
            mailbox.is_connected = !mailbox.is_stopping;
            mailbox.watch.connected(self.outlet.started.elapsed());
            mailbox.error = None;
        }
        self.has_new_errors = true;
        self.discover(session).await?;
        match &self.input.acquisition {
            Acquisition::Poll(polling) => self.poll(session, polling).await,
            Acquisition::Listen(listening) => self.listen(session, listening, listener).await,
        }
    }

    fn node_count(&self) -> usize {
        self.input.nodes.len() + self.discovered.len()
    }

    fn node(&self, index: usize) -> Option<&Node> {
        self.input.nodes.get(index).or_else(|| self.discovered.get(index - self.input.nodes.len()))
    }

    fn now(&self) -> Duration {
        Now::since(self.outlet.started).unix
    }

    fn publish_sample(&mut self, index: usize, sample: &Sample) {
        let Some(converted) = self.convert(index, sample) else { return };
        let time = converted.reading.as_ref().map(|reading| reading.unix);
        self.publish(Subject::Node(index), converted);

        let later = time.and_then(|time| self.instants.of_repetition(index, time, sample.status.is_good()));
        if let Some((later, node)) = later.zip(self.node(index)) {
            let mut repeated = reading::of_sample(self.input, node, sample, self.now());
            repeated.reading.iter_mut().for_each(|reading| reading.unix = later);
            self.publish(Subject::Node(index), repeated);
        }
    }

    fn convert(&mut self, index: usize, sample: &Sample) -> Option<Converted> {
        let mut converted = reading::of_sample(self.input, self.node(index)?, sample, self.now());
        if let Some(reading) = &mut converted.reading {
            reading.unix = match self.input.style.timestamp {
                Timestamp::Gather => self.instants.of_arrival(Subject::Node(index), reading.unix),
                _ => self.instants.of_change(index, reading.unix, sample.digest()),
            };
        }
        Some(converted)
    }

    fn publish(&mut self, subject: Subject, mut converted: Converted) {
        self.set_error(subject, converted.error.take());
        if let Some(json) = converted.into_json(&mut self.timestamps) {
            self.mailbox.borrow_mut().messages.push(Message::new(&self.outlet.topic, json.to_string()));
        }
    }

    fn set_error(&mut self, subject: Subject, error: Option<String>) {
        self.has_new_errors |= self.errors.get(&subject) != error.as_ref();
        match error {
            Some(error) => self.errors.insert(subject, error),
            None => self.errors.remove(&subject),
        };
    }

    fn report_health(&mut self) {
        if !std::mem::take(&mut self.has_new_errors) {
            return;
        }
        let failing = self.errors.keys().filter(|subject| **subject != Subject::Discovery).count();
        let state = if self.errors.is_empty() {
            State::Ok
        } else if failing < self.node_count() + self.input.events().len() {
            State::Partial
        } else {
            State::Failed
        };
        let mut errors = BTreeMap::new();
        for (subject, error) in &self.errors {
            errors.extend(self.describe(*subject).map(|what| (what, error.clone())));
        }
        self.mailbox.borrow_mut().set_health(Health { state, errors });
    }

    fn describe(&self, subject: Subject) -> Option<String> {
        match subject {
            Subject::Node(index) => {
                self.node(index).map(|node| format!("{} ({})", node.name, node.address.text))
            }
            Subject::Events(index) => {
                self.input.events().get(index).map(|events| format!("events ({})", events.notifier.text))
            }
            Subject::Discovery => Some("browse".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::load;

    #[test]
    fn a_disagreement_on_security_is_no_fault_of_the_settings() {
        for (error, cause) in
            [(Error::Refused("why".into()), Cause::Settings), (Error::Mismatch("why".into()), Cause::Peer)]
        {
            let input =
                load("[[inputs.opcua]]\nnodes = [{ name = 'a', id = 'i=1' }]").unwrap().inputs.remove(0);
            let outlet = Outlet {
                started: Instant::now(),
                topic: String::new(),
                current_topic: String::new(),
                timestamp_unit: Duration::ZERO,
            };
            let task = Task::start(input, outlet, Store::new("unused".as_ref()).into());
            for _ in 0..2 {
                task.mailbox.borrow_mut().fail(&task.input, error.clone(), Duration::ZERO);
            }
            assert_eq!(
                task.problem(Duration::ZERO),
                Some(Problem::new("ConnectionRefused", cause, "opcua: why"))
            );
        }
    }
}
