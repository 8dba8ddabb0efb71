//! Messages as `wasmcloud:messaging` addresses them. Pure.
//!
//! That interface has no correlation data, which a reply must repeat. So the subject for a reply ends in `#` and that
//! data in hexadecimal digits; no topic contains a `#`.

use sampan_mqtt_wire::{Message, topic};
use sampan_util::hex;

/// The subject for a reply to this message, if its sender expects one.
pub(crate) fn reply_to(message: &Message) -> Option<String> {
    let subject = topic::to_subject(message.properties.response_topic.as_deref()?);
    Some(match message.properties.correlation_data.as_deref() {
        None | Some([]) => subject,
        Some(data) => format!("{subject}#{}", hex::encode(data)),
    })
}

/// The message that a guest means.
pub(crate) fn message(subject: &str, body: Vec<u8>, reply_to: Option<&str>) -> Message {
    let (topic, correlation) = split(subject);
    let (response_topic, reply_correlation) = reply_to.map(split).unzip();
    let mut message = Message::new(topic, body);
    message.properties.response_topic = response_topic;
    message.properties.correlation_data = correlation.or(reply_correlation.flatten());
    message
}

/// A subject's topic and correlation data.
fn split(subject: &str) -> (String, Option<Vec<u8>>) {
    match subject.split_once('#').and_then(|(subject, digits)| Some((subject, hex::decode(digits)?))) {
        Some((subject, data)) if !data.is_empty() => (topic::from_subject(subject), Some(data)),
        _ => (topic::from_subject(subject), None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_goes_to_the_response_topic_with_the_requests_correlation_data() {
        for (topic, data) in
            [("replies/1", None), ("replies/v1.0", Some(vec![0, 255])), ("a.b", Some(vec![1]))]
        {
            let mut request = Message::new("requests", "");
            request.properties.response_topic = Some(topic.to_owned());
            request.properties.correlation_data.clone_from(&data);
            let subject = reply_to(&request).unwrap();
            let reply = message(&subject, Vec::new(), None);
            assert_eq!((reply.topic.as_str(), reply.properties.correlation_data), (topic, data));
            // A request that is passed on keeps both.
            assert_eq!(message("requests", Vec::new(), Some(&subject)), request);
        }
        assert_eq!(message("a.#", Vec::new(), None).topic, "a/#");
    }
}
