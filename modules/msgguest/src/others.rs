//! The handlers of Spin, and the asynchronous one of wasmCloud.
#![allow(unsafe_code, reason = "generated")]

use exports::wasmcloud::messaging::handler::{self, BrokerMessage, HandleMessageError};
use fermyon::spin::mqtt as v2;
use spin::mqtt::mqtt as v3;
use wasmcloud::messaging::consumer;
use wit_bindgen::StreamReader;

wit_bindgen::generate!({ world: "others", generate_all });

struct Component;

export!(Component);

impl Guest for Component {
    fn handle_cron_event(metadata: CronMetadata) -> Result<(), CronError> {
        println!("cron {}", metadata.timestamp);
        std::env::var("FAIL").map_or(Ok(()), |why| Err(CronError::Other(why)))
    }

    /// Publishes to `out` on the broker that the payload names, with each version and quality of service.
    async fn handle_message(payload: Vec<u8>, metadata: MqttMetadata) -> Result<(), MqttError> {
        let address = String::from_utf8_lossy(&payload).into_owned();
        let blocking = v2::Connection::open(&address, "", "", 30).and_then(|connection| {
            connection.publish("out", b"0", v2::Qos::AtMostOnce)?;
            connection.publish("out", b"1", v2::Qos::AtLeastOnce)
        });
        let asynchronous = match v3::Connection::open(address, String::new(), String::new(), 30).await {
            Ok(connection) => connection.publish("out".into(), b"2".into(), v3::Qos::ExactlyOnce).await,
            Err(error) => Err(error),
        };
        println!("spin {}: {blocking:?} {asynchronous:?}", metadata.topic);
        Ok(())
    }
}

impl handler::Guest for Component {
    async fn handle_message(message: BrokerMessage) -> Result<(), HandleMessageError> {
        let body = message.body.collect().await;
        let failed = |error| HandleMessageError::Other(format!("{error:?}"));
        match (body.as_slice(), message.reply_to) {
            (b"reject", _) => return Err(HandleMessageError::Reject),
            (_, Some(subject)) => {
                let reply = |body| consumer::publish(BrokerMessage { subject, body, reply_to: None });
                streaming(body.to_ascii_uppercase(), reply).await.map_err(failed)?;
            }
            (_, None) => {
                let request = |body| consumer::request(message.subject.clone(), body, None);
                let reply = streaming(body, request).await.map_err(failed)?.body.collect().await;
                println!("reply on {}: {}", message.subject, String::from_utf8_lossy(&reply));
            }
        }
        Ok(())
    }
}

/// Makes a call with a stream, and writes the bytes to that stream meanwhile.
async fn streaming<F: Future>(bytes: Vec<u8>, call: impl FnOnce(StreamReader<u8>) -> F) -> F::Output {
    let (mut writer, reader) = wit_stream::new();
    wit_bindgen::spawn_local(async move { drop(writer.write_all(bytes).await) });
    call(reader).await
}
