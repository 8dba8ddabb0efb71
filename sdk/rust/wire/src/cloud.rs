//! What brokers in the cloud expect beyond the protocol.

/// The protocol name with which AWS IoT Core serves MQTT with client certificates on port 443.
const AWS_MQTT: &str = "x-amzn-mqtt-ca";

/// The application protocol (ALPN) that a client announces to a broker unless the user sets one.
///
/// AWS IoT Core's own endpoints take port 443 for HTTPS unless the client announces `x-amzn-mqtt-ca`. Other brokers
/// get none, because a server may refuse a name that it does not know. The user sets the name for a custom domain of
/// AWS, and for a custom authorizer, which needs `mqtt`.
pub fn default_alpn(host: &str, port: u16) -> Option<&'static str> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let domains = [".amazonaws.com", ".amazonaws.com.cn", ".api.aws"];
    let labels: Vec<_> = domains.iter().find_map(|domain| host.strip_suffix(domain))?.split('.').collect();
    // The regions of China have `ats` as a label of its own.
    let is_endpoint = matches!(labels[..], [_, "iot" | "iot-fips", _] | [_, "ats", "iot", _]);
    (is_endpoint && port == 443).then_some(AWS_MQTT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_endpoints_of_aws_iot_on_port_443_get_a_protocol_name() {
        for (host, port, is_announced) in [
            ("a1b2-ats.iot.eu-west-1.amazonaws.com", 443, true),
            ("A1B2.IOT.us-east-1.amazonaws.com.", 443, true),
            ("a1b2.ats.iot.cn-north-1.amazonaws.com.cn", 443, true),
            ("data.iot-fips.us-gov-west-1.amazonaws.com", 443, true),
            ("a1b2-ats.iot.eu-west-1.amazonaws.com", 8883, false),
            ("b-1.mq.eu-west-1.amazonaws.com", 443, false),
            ("iot.elb.eu-west-1.amazonaws.com", 443, false),
            ("a.iot.eu-west-1.amazonaws.com.example.org", 443, false),
            ("broker.example.org", 443, false),
        ] {
            assert_eq!(default_alpn(host, port), is_announced.then_some(AWS_MQTT), "{host}:{port}");
        }
    }
}
