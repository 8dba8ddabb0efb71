//! What the triggers for messages and for schedules share. It calls a component for one event: in a new instance, within
//! the timeout and the container's limits. [`status`] tells the user what fails.

pub(crate) mod status;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
pub(crate) use sampan_mqtt_delivery::inbox::Outcome;
use sampan_mqtt_wire::Message;
use sampan_wasi::Slot;
use wasmtime::Store;
use wasmtime::component::{ComponentNamedList, Instance, Lift, Lower};

use self::status::Status;
use crate::account::{CpuMetered, is_overload, timeout_without_waits, visiting};
use crate::guest::{HasGuest as _, Instantiator};
use crate::interfaces::messaging::bindings::wasmcloud::messaging0_2_0::types as v2;
use crate::interfaces::messaging::bindings::wasmcloud::messaging0_3_0::types as v3;
use crate::interfaces::messaging::bindings::{CronError, CronMetadata, MqttError, MqttMetadata};

/// The function that Spin's cron trigger calls.
pub(crate) const CRON_EXPORT: &str = "handle-cron-event";
/// The function that Spin's MQTT trigger calls, and that of wasmCloud's interfaces.
const MESSAGE_EXPORT: &str = "handle-message";
/// wasmtime also finds other patch versions under these names.
const WASMCLOUD_V2: &str = "wasmcloud:messaging/handler@0.2.0";
const WASMCLOUD_V3: &str = "wasmcloud:messaging/handler@0.3.0";

/// A component's handler of messages.
#[derive(Clone, Copy)]
pub(crate) enum MessageExport {
    /// Spin's, whether it is asynchronous or not.
    Spin,
    /// wasmCloud's of version 0.2.
    WasmcloudV2,
    /// wasmCloud's of version 0.3.
    WasmcloudV3,
}

/// What a component is called for.
#[derive(Clone)]
pub(crate) enum Input {
    /// A time of its schedule, in Unix seconds.
    Cron(u64),
    /// A message.
    Message(MessageExport, Arc<Message>),
}

/// A component that triggers call.
pub(crate) struct Callee {
    /// The component.
    pub component: Arc<Instantiator>,
    /// How messages to the user name it.
    pub name: String,
    /// The time limit of a call, without its waits for the CPU.
    pub timeout: Duration,
    /// Receives its failures.
    pub status: Arc<Status>,
}

/// An outcome other than success, with its cause.
type Failure = (Outcome, String);

/// Whether a component has an export of this name.
pub(crate) fn exports(component: &Instantiator, name: &str) -> bool {
    component.program.pre.as_ref().is_some_and(|pre| pre.component().get_export_index(None, name).is_some())
}

impl MessageExport {
    /// The handler of a component that runs alone: of several, the one that can do most.
    pub(crate) fn of_module(component: &Instantiator) -> Option<Self> {
        let all = [
            (WASMCLOUD_V3, Self::WasmcloudV3),
            (WASMCLOUD_V2, Self::WasmcloudV2),
            (MESSAGE_EXPORT, Self::Spin),
        ];
        all.into_iter().find(|(name, _)| exports(component, name)).map(|(_, export)| export)
    }

    /// The handler of a component of a Spin application.
    pub(crate) fn of_application(component: &Instantiator) -> Option<Self> {
        if exports(component, MESSAGE_EXPORT) { Some(Self::Spin) } else { Self::of_module(component) }
    }
}

impl Callee {
    /// Calls the component, and reports a failure. Dropping the future ends the instance.
    pub(crate) async fn call(&self, input: Input) -> Outcome {
        let container = &self.component.container;
        let ended =
            CpuMetered::new(AssertUnwindSafe(self.attempt(&input)).catch_unwind(), &container.account).await;
        let ended = ended.unwrap_or_else(|panic| Err((Outcome::Failed, crate::guest::host_panic(&*panic))));
        let Err((outcome, why)) = ended else { return Outcome::Handled };
        let occasion = match &input {
            Input::Cron(_) => "a cron event".to_owned(),
            Input::Message(_, message) => format!("a message from {:?}", message.topic),
        };
        self.status.report("HandlerFailed", &format!("{} failed to handle {occasion}: {why}", self.name));
        outcome
    }

    async fn attempt(&self, input: &Input) -> Result<(), Failure> {
        let seconds = self.timeout.as_secs_f64();
        let (mut store, instance) =
            timeout_without_waits(self.timeout, Box::pin(self.component.instantiate()))
                .await
                .map_err(|_| (Outcome::NoRoom, format!("no instance could be started within {seconds} s")))?
                .map_err(trapped)?;
        // Otherwise a message that needs too much memory would end the container again after each restart.
        store.data_mut().guest_mut().account.fail_alone();
        let has_tasks = store.engine().get_concurrency_support();
        let input = input.clone();
        let guest = Box::pin(async move { invoke(&mut store, instance, &input).await });
        let account = &self.component.container.account;
        let call = async { if has_tasks { guest.await } else { visiting(guest, account).await } };
        timeout_without_waits(self.timeout, call)
            .await
            .map_err(|_| (Outcome::Failed, format!("it took longer than {seconds} s")))?
            .map_err(trapped)?
    }
}

fn trapped(error: wasmtime::Error) -> Failure {
    // The first line is that of the event; the log also gets the backtrace.
    let cause = error.root_cause().to_string();
    let whole = format!("{error:?}");
    let why = if error.chain().count() > 1 { format!("{cause}\n{whole}") } else { cause };
    (if is_overload(&error) { Outcome::NoRoom } else { Outcome::Failed }, why)
}

async fn invoke(
    store: &mut Store<Slot>,
    instance: Instance,
    input: &Input,
) -> wasmtime::Result<Result<(), Failure>> {
    let failed = |why: String| (Outcome::Failed, why);
    Ok(match input {
        Input::Cron(timestamp) => {
            let arguments = (CronMetadata { timestamp: *timestamp },);
            let returned = call_export(store, instance, None, CRON_EXPORT, arguments).await?;
            returned.map_err(|CronError::Other(why)| failed(why))
        }
        Input::Message(MessageExport::Spin, message) => {
            let arguments = (message.payload.clone(), MqttMetadata { topic: message.topic.clone() });
            let returned = call_export(store, instance, None, MESSAGE_EXPORT, arguments).await?;
            returned.map_err(|MqttError::Other(why)| failed(why))
        }
        Input::Message(MessageExport::WasmcloudV2, message) => {
            let arguments = (v2::BrokerMessage::from(Message::clone(message)),);
            call_export(store, instance, Some(WASMCLOUD_V2), MESSAGE_EXPORT, arguments).await?.map_err(failed)
        }
        Input::Message(MessageExport::WasmcloudV3, message) => {
            let arguments = (v3::BrokerMessage::new(&mut *store, Message::clone(message))?,);
            let returned =
                call_export(store, instance, Some(WASMCLOUD_V3), MESSAGE_EXPORT, arguments).await?;
            returned.map_err(|error| match error {
                v3::HandleMessageError::Reject => (Outcome::Rejected, "it rejected the message".to_owned()),
                v3::HandleMessageError::Retry => failed("it asked for another delivery".to_owned()),
                v3::HandleMessageError::Other(why) => failed(why),
            })
        }
    })
}

/// Calls a function of the component, or of one of its interfaces, that returns `result<_, E>`.
async fn call_export<A, E>(
    store: &mut Store<Slot>,
    instance: Instance,
    interface: Option<&str>,
    name: &str,
    arguments: A,
) -> wasmtime::Result<Result<(), E>>
where
    A: ComponentNamedList + Lower + Send + Sync,
    E: Lift + Send + Sync + 'static,
{
    let interface = interface.and_then(|interface| instance.get_export_index(&mut *store, None, interface));
    let Some(index) = instance.get_export_index(&mut *store, interface.as_ref(), name) else {
        wasmtime::bail!("it does not export the function {name}");
    };
    let function = instance.get_typed_func::<A, (Result<(), E>,)>(&mut *store, index)?;
    Ok(function.call_async(store, arguments).await?.0)
}
