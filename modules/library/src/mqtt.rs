//! `sampan:library/mqtt`.

use std::cell::RefCell;

use sampan_guest::mqtt::{Client, Event, Message, Options, Properties, Qos, Version, WhenFull};
use sampan_guest::net::Tls;

use crate::wit::mqtt::{self as wit, Setting};
use crate::{Library, millis};

impl From<wit::Qos> for Qos {
    fn from(qos: wit::Qos) -> Self {
        match qos {
            wit::Qos::AtMostOnce => Self::AtMostOnce,
            wit::Qos::AtLeastOnce => Self::AtLeastOnce,
            wit::Qos::ExactlyOnce => Self::ExactlyOnce,
        }
    }
}

impl From<wit::Message> for Message {
    fn from(wit::Message { topic, payload, qos, retain, properties }: wit::Message) -> Self {
        let properties = properties.map_or_else(Properties::default, |all| {
            let wit::Properties { expiry_seconds, content_type, response_topic, correlation_data, user } =
                all;
            Properties { expiry: expiry_seconds, content_type, response_topic, correlation_data, user }
        });
        Self { topic, payload, qos: qos.into(), retain, properties }
    }
}

impl From<Message> for wit::Message {
    fn from(Message { topic, payload, qos, retain, properties }: Message) -> Self {
        let qos = match qos {
            Qos::AtMostOnce => wit::Qos::AtMostOnce,
            Qos::AtLeastOnce => wit::Qos::AtLeastOnce,
            Qos::ExactlyOnce => wit::Qos::ExactlyOnce,
        };
        let Properties { expiry, content_type, response_topic, correlation_data, user } = properties;
        let all =
            wit::Properties { expiry_seconds: expiry, content_type, response_topic, correlation_data, user };
        Self { topic, payload, qos, retain, properties: Some(all) }
    }
}

fn text(error: std::io::Error) -> String {
    error.to_string()
}

impl wit::Guest for Library {
    type Client = RefCell<Client>;
}

impl wit::GuestClient for RefCell<Client> {
    fn open(
        address: String,
        id: String,
        outbox: String,
        settings: Vec<Setting>,
    ) -> Result<wit::Client, String> {
        let mut options = Options::new(address, id, outbox);
        for setting in settings {
            match setting {
                Setting::Version5 => options.version = Version::V5,
                Setting::Login(login) => options.login = Some(login),
                Setting::Will(will) => options.will = Some(will.into()),
                Setting::KeepAliveSeconds(seconds) => options.keep_alive = seconds,
                Setting::SessionExpirySeconds(seconds) => options.session_expiry = seconds,
                Setting::Timeout(time) => options.timeout = millis(time),
                Setting::MaxPacketBytes(bytes) => options.max_packet_bytes = bytes,
                Setting::OutboxBytes(bytes) => options.outbox_bytes = bytes,
                Setting::Tls(wit::Tls { authorities, identity, alpn }) => {
                    let identity = identity.map(|(chain, key)| (chain.into(), key.into()));
                    options.tls = Some(Tls { authorities: authorities.map(Into::into), identity, alpn });
                }
                Setting::DropOldest => options.when_full = WhenFull::DropOldest,
            }
        }
        Ok(wit::Client::new(Self::new(Client::open(options).map_err(text)?)))
    }

    fn publish(&self, message: wit::Message) -> Result<(), String> {
        self.borrow_mut().publish(&message.into()).map_err(text)
    }

    fn publish_all(&self, messages: Vec<wit::Message>) -> Result<(), String> {
        let messages: Vec<Message> = messages.into_iter().map(Into::into).collect();
        self.borrow_mut().publish_all(&messages).map(drop).map_err(text)
    }

    fn set_rate(&self, per_second: u32) {
        self.borrow_mut().set_rate(per_second.try_into().ok());
    }

    fn retry_rejected(&self) -> Result<u64, String> {
        self.borrow_mut().retry_rejected().map_err(text)
    }

    fn subscribe(&self, filter: String, qos: wit::Qos) -> Result<(), String> {
        self.borrow_mut().subscribe(&filter, qos.into()).map_err(text)
    }

    fn unsubscribe(&self, filter: String) -> Result<(), String> {
        self.borrow_mut().unsubscribe(&filter).map_err(text)
    }

    fn backlog(&self) -> u64 {
        self.borrow().backlog()
    }

    fn poll(&self, time: u32) -> Option<wit::Event> {
        Some(match self.borrow_mut().poll(millis(time))? {
            Event::Connected => wit::Event::Connected,
            Event::Disconnected(error) => wit::Event::Disconnected(text(error)),
            Event::Subscribed(filter) => wit::Event::Subscribed(filter),
            Event::Message(message) => wit::Event::Message(message.into()),
            Event::Discarded(what) => wit::Event::Discarded(what),
        })
    }

    fn close(client: wit::Client, time: u32) -> Result<(), String> {
        client.into_inner::<Self>().into_inner().close(millis(time)).map_err(text)
    }
}
