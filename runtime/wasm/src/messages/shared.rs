//! What the parts of one subscriber share, and the work that they run in tasks: calls, dead letters, and the disk.

use std::io;
use std::sync::Arc;

use sampan_cri::ProblemCause;
use sampan_mqtt_delivery::inbox::{Body, Disposition, FileId, Order, Summary};
use sampan_mqtt_wire::Message;

use super::sessions::{Claim, Sessions};
use super::settings::Settings;
use super::spool::{Found, Spool};
use crate::account::Payer;
use crate::container::failures::CallKind;
use crate::container::{Container, Launch};
use crate::mqtt::{self, Error, Link, Publisher, Publishers, Session};
use crate::trigger::{Callee, Input, MessageExport, Outcome};

/// The reason of the problem with a message that holds up its topic, and after how many failures that is one.
pub(super) const TOPIC_STUCK: &str = "TopicStuck";
const STUCK_AFTER: u32 = 5;

/// See the module's description.
pub(crate) struct Shared {
    pub callee: Arc<Callee>,
    pub export: MessageExport,
    pub launch: Arc<Launch>,
    pub settings: Settings,
    pub sessions: Arc<Sessions>,
}

/// A stored message of an earlier container.
pub(super) type Restored = (FileId, Summary, Disposition);

/// Runs work on the node's own files. A container's threads may hang on its volumes.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let payer = Payer::current();
    tokio::task::spawn_blocking(move || payer.run(work)).await.map_err(io::Error::other)?
}

impl Shared {
    pub(super) fn container(&self) -> &Arc<Container> {
        &self.callee.component.container
    }

    pub(super) fn publishers(&self) -> Option<&Publishers> {
        self.callee.component.host.as_ref().map(|host| &host.publishers)
    }

    /// See [`crate::trigger::status::Status::report`].
    pub(super) fn report(&self, reason: &'static str, message: &str) {
        self.callee.status.report(reason, message);
    }

    /// Connects to the broker.
    pub(super) async fn connect(&self, session: &Session) -> Result<Link, Error> {
        let link = Link::connect(self.container(), &self.launch, &self.settings.broker, session).await;
        let absence = link.as_ref().err().filter(|error| error.is_outage()).map(Error::to_string);
        self.callee.status.set_absent_broker(absence.as_deref());
        link
    }

    /// Reports that a connection could not be made.
    pub(super) fn report_connection(&self, error: &Error) {
        let reason = if matches!(error, Error::Refused(_)) { "BrokerRefused" } else { "BrokerUnreachable" };
        self.report(reason, &error.to_string());
    }

    /// Reports a message that exceeds the container's limit.
    pub(super) fn report_too_large(&self, what: &str) {
        let limit = mqtt::max_message_bytes(self.container());
        self.report(
            "MessageTooLarge",
            &format!("{what}, and the container can take {limit}; raise its memory limit"),
        );
    }

    /// Writes a session's record. Messages are handled without it too.
    pub(super) async fn save(self: Arc<Self>, claim: Arc<Claim>) {
        if let Err(error) = blocking(move || claim.save()).await {
            self.report(
                "MessageStoreFailed",
                &format!("failed to record the MQTT session on the node: {error}"),
            );
        }
    }

    /// Reads what stays in memory of stored messages. Blocks.
    pub(super) fn inspect(&self, spool: &Spool, files: Vec<FileId>) -> Vec<Restored> {
        let inspect = |file| match spool.inspect(file, |topic| self.settings.matches_topic(topic)) {
            Found::Message { summary, is_wanted: true } => Some((file, summary, Disposition::Handle)),
            Found::Message { summary, .. } => {
                self.report(
                    "MessagesLeft",
                    "a stored message is not handled: no filter selects its topic any more",
                );
                Some((file, summary, Disposition::Ignore))
            }
            Found::TooLarge => {
                self.report_too_large("a stored message is not handled: it has too many bytes");
                Some((file, Summary::unread(), Disposition::Hold))
            }
            Found::Unreadable(error) => {
                self.report("MessageStoreFailed", &format!("failed to read a stored message: {error}"));
                Some((file, Summary::unread(), Disposition::Handle))
            }
            Found::Damaged => {
                self.report("MessageDiscarded", "a stored message is discarded: its file is damaged");
                None
            }
        };
        files.into_iter().filter_map(inspect).collect()
    }

    /// The message, or else the outcome of the attempt.
    async fn load(&self, spool: Arc<Spool>, body: Body) -> Result<Arc<Message>, Outcome> {
        let file = match body {
            Body::Memory(message) => return Ok(message),
            Body::Stored(file) => file,
        };
        match blocking(move || spool.load(file)).await {
            Ok(Some(message)) => Ok(Arc::new(message)),
            Ok(None) => {
                self.report(
                    "MessageDiscarded",
                    "a stored message is discarded: its file is damaged or missing",
                );
                Err(Outcome::Handled)
            }
            Err(error) => {
                self.report("MessageStoreFailed", &format!("failed to read a stored message: {error}"));
                Err(Outcome::NoRoom)
            }
        }
    }

    /// Calls the handler with a message that has failed so often before.
    pub(super) async fn call(self: Arc<Self>, spool: Arc<Spool>, body: Body, failures: u32) -> Outcome {
        let message = match Payer::of(&self.container().account).poll(self.load(spool, body)).await {
            Ok(message) => message,
            Err(outcome) => return outcome,
        };
        let outcome = self.callee.call(Input::Message(self.export, message.clone())).await;
        if failures > 0 && matches!(outcome, Outcome::Handled | Outcome::Rejected) {
            self.container().clear_problem(TOPIC_STUCK);
        }
        match outcome {
            Outcome::Handled => self.container().record_success(CallKind::Message),
            Outcome::Failed if failures == 0 => self.container().record_failure(CallKind::Message),
            Outcome::Failed if self.settings.inbox.policy.order == Order::Strict => {
                self.record_stuck(&message.topic, failures.saturating_add(1));
            }
            // A handler that rejects a message works.
            Outcome::Failed | Outcome::Rejected | Outcome::NoRoom => {}
        }
        outcome
    }

    /// Records that a message which holds up its topic has failed again.
    fn record_stuck(&self, topic: &str, failures: u32) {
        self.container().record_failed_retry(failures);
        if failures >= STUCK_AFTER {
            let message = format!(
                "a message keeps failing, and holds up the topic {topic:?}; the container's log has the errors"
            );
            self.container().report_problem(TOPIC_STUCK, ProblemCause::Other, &message);
        }
    }

    /// Publishes a message below the dead-letter topic.
    pub(super) async fn publish_dead_letter(self: Arc<Self>, spool: Arc<Spool>, body: Body) -> Outcome {
        let message = match self.load(spool, body).await {
            Ok(message) => message,
            Err(outcome) => return outcome,
        };
        let prefix = self.settings.inbox.dead_letter_topic.as_deref().unwrap_or_default();
        let topic = format!("{prefix}/{}", message.topic);
        let letter = Message::new(topic.clone(), Arc::unwrap_or_clone(message).payload);
        let publisher = Publisher::of(self.publishers(), self.settings.broker.clone());
        let (outcome, what) = match publisher.publish(self.container(), &self.launch, letter).await {
            Ok(()) => (Outcome::Handled, "was moved".to_owned()),
            Err(error) => (Outcome::Failed, format!("is kept ({error}), and will be moved")),
        };
        if matches!(outcome, Outcome::Handled) {
            self.container().clear_problem(TOPIC_STUCK);
        }
        self.report("DeadLetter", &format!("a message that was not handled {what} to {topic:?}"));
        outcome
    }
}
