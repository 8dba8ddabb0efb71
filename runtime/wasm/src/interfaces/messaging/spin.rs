//! Spin's outgoing MQTT: version 2 blocks, version 3 is asynchronous.

use sampan_mqtt_wire::{Message, Qos};
use sampan_wasi::Slot;
use wasmtime::Result;
use wasmtime::component::{Accessor, HasSelf, Resource};

use super::Connection;
use super::bindings::fermyon::spin::mqtt::{self as v2, Error};
use super::bindings::spin::mqtt::mqtt as v3;
use crate::guest::Guest;
use crate::interfaces::{delete, push_resource};
use crate::mqtt::{self, Broker};

impl From<mqtt::Error> for Error {
    fn from(error: mqtt::Error) -> Self {
        match error {
            mqtt::Error::TooManyConnections => Self::TooManyConnections,
            mqtt::Error::Unreachable(_) | mqtt::Error::Refused(_) => {
                Self::ConnectionFailed(error.to_string())
            }
            other => Self::Other(other.to_string()),
        }
    }
}

fn prepare(guest: &Guest, address: &str, login: (&str, &str), keep_alive: u64) -> Result<Connection, Error> {
    let broker = Broker::parse(address).ok_or(Error::InvalidAddress)?;
    Ok(Connection::new(guest, broker.with_login(login.0, login.1).with_keep_alive(keep_alive))?)
}

async fn connect(prepared: Result<Connection, Error>) -> Result<Connection, Error> {
    let connection = prepared?;
    Box::pin(connection.publisher.connect(&connection.container, &connection.launch)).await?;
    Ok(connection)
}

fn message(topic: String, payload: Vec<u8>, qos: v2::Qos) -> Message {
    let qos = match qos {
        v2::Qos::AtMostOnce => Qos::AtMostOnce,
        v2::Qos::AtLeastOnce => Qos::AtLeastOnce,
        v2::Qos::ExactlyOnce => Qos::ExactlyOnce,
    };
    Message { qos, ..Message::new(topic, payload) }
}

impl v2::Host for Guest {}

impl v2::HostConnection for Guest {
    async fn open(
        &mut self,
        address: String,
        username: String,
        password: String,
        keep_alive: u64,
    ) -> Result<Result<Resource<Connection>, Error>> {
        let prepared = prepare(self, &address, (&username, &password), keep_alive);
        let connected = connect(prepared).await;
        push_resource(self, connected)
    }

    async fn publish(
        &mut self,
        connection: Resource<Connection>,
        topic: String,
        payload: Vec<u8>,
        qos: v2::Qos,
    ) -> Result<Result<(), Error>> {
        let connection = self.table().get(&connection)?.clone();
        Ok(connection.publish(message(topic, payload, qos)).await.map_err(Error::from))
    }

    async fn drop(&mut self, connection: Resource<Connection>) -> Result<()> {
        delete(self, connection)
    }
}

type Host = Accessor<Slot, HasSelf<Guest>>;

impl v3::Host for Guest {}

impl v3::HostConnection for Guest {
    async fn drop(&mut self, connection: Resource<Connection>) -> Result<()> {
        delete(self, connection)
    }
}

impl v3::HostConnectionWithStore<Slot> for HasSelf<Guest> {
    async fn open(
        host: &Host,
        address: String,
        username: String,
        password: String,
        keep_alive: u64,
    ) -> Result<Result<Resource<Connection>, Error>> {
        let prepared =
            host.with(|mut access| prepare(access.get(), &address, (&username, &password), keep_alive));
        let connected = connect(prepared).await;
        host.with(|mut access| push_resource(access.get(), connected))
    }

    async fn publish(
        host: &Host,
        connection: Resource<Connection>,
        topic: String,
        payload: Vec<u8>,
        qos: v2::Qos,
    ) -> Result<Result<(), Error>> {
        let connection = host.with(|mut access| access.get().table().get(&connection).cloned())?;
        Ok(connection.publish(message(topic, payload, qos)).await.map_err(Error::from))
    }
}
