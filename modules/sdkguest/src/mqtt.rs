//! The MQTT client.

use std::time::Duration;

use sampan_guest::mqtt::{Client, Event, Message, Options, Qos};
use sampan_guest::net::Tls;

use crate::{Outcome, shown};

/// Publishes a message of many TLS records; shows whether it comes back unchanged.
pub fn echo(broker: &str, secret: &str) -> Outcome {
    let tls = Some(Tls::from_secret(secret.as_ref())?);
    let mut client = Client::open(Options { tls, ..Options::new(broker, "guest", "/outbox") })?;
    let sent = Message::new("echo", (0..=250).cycle().take(300_000).collect::<Vec<u8>>());
    client.subscribe("echo", Qos::AtLeastOnce)?;
    loop {
        match client.poll(Duration::from_millis(1)) {
            Some(Event::Subscribed(_)) => client.publish(&sent)?,
            Some(Event::Message(received)) => return shown(received.payload == sent.payload),
            Some(Event::Disconnected(error)) => return Err(error.into()),
            _ => {}
        }
    }
}

/// Waits for the broker and for the stop request together, without a time limit.
pub fn until_stop(broker: &str) -> Outcome {
    let mut client = Client::open(Options { keep_alive: 0, ..Options::new(broker, "guest", "/outbox") })?;
    let stop = sampan_guest::shutdown::subscribe().ok_or("no pod")?;
    while let Some(event) = client.poll_with(Duration::MAX, &[&stop]) {
        println!("{event:?}");
    }
    shown(sampan_guest::shutdown::requested())
}

/// Publishes each message of `in/TOPIC` to `out/TOPIC` until it is killed, on the broker that the variables name.
pub fn relay(outbox: &str) -> Outcome {
    let options = Options::from_env("relay", outbox)?.ok_or("no broker")?;
    let mut client = Client::open(options)?;
    client.negotiate_version();
    client.retry_rejected()?;
    client.subscribe("in/#", Qos::AtLeastOnce)?;
    loop {
        match client.poll(Duration::from_secs(10)) {
            // The next poll acknowledges the message, so its copy is in the outbox by then.
            Some(Event::Message(message)) => {
                let topic = message.topic.replacen("in/", "out/", 1);
                client.publish(&Message::new(topic, message.payload))?;
            }
            Some(event) => println!("{event:?}"),
            None => {}
        }
    }
}
