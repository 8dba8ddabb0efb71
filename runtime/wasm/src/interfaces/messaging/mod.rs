//! The interfaces through which guests publish MQTT messages: [`spin`]'s and [`wasmcloud`]'s.

mod spin;
mod wasmcloud;

use std::sync::Arc;

use crate::container::{Container, Launch};
use crate::guest::Guest;
use crate::mqtt::{Broker, Error, Publisher, Refusal};

/// The types and traits that wasmtime generates; [`crate::trigger`] uses those of the exports.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(crate) mod bindings {
    wasmtime::component::bindgen!({
        path: "wit/messages.wit",
        imports: { default: async | trappable },
        exports: { default: async },
        with: {
            "fermyon:spin/mqtt.connection": crate::interfaces::messaging::Connection,
            "spin:mqtt/mqtt.connection": crate::interfaces::messaging::Connection,
        },
    });
}

/// A guest's handle for publishing to one broker; guests of a container share the connection behind it.
#[derive(Clone)]
#[allow(unreachable_pub, reason = "the generated code exports it")]
pub struct Connection {
    container: Arc<Container>,
    launch: Arc<Launch>,
    publisher: Arc<Publisher>,
}

impl Connection {
    /// Checks that the guest may use the broker; does not connect yet.
    fn new(guest: &Guest, broker: Broker) -> Result<Self, Error> {
        if let Some(grants) = &guest.launch.grants {
            let checked = grants.check_host(&broker.scheme, &broker.host, Some(broker.port));
            checked.map_err(|error| Refusal::NotGranted(Arc::new(error)))?;
        }
        let container = guest.container().clone();
        let publisher = Publisher::of(guest.host.as_ref().map(|host| &host.publishers), broker);
        Ok(Self { publisher, container, launch: guest.launch.clone() })
    }

    async fn publish(&self, message: sampan_mqtt_wire::Message) -> Result<(), Error> {
        Box::pin(self.publisher.publish(&self.container, &self.launch, message)).await
    }
}
