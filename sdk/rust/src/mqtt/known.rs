//! The documented limits of cloud brokers, which MQTT 3.1.1 has no way to announce. They are known by the host's name.

use std::num::NonZeroU32;

use super::{Qos, wire};

/// AWS IoT Core drops what exceeds 100 messages a second on a connection.
const AWS_RATE: u32 = 90;
/// Azure IoT Hub and Azure Event Grid.
const AZURE: [&str; 4] =
    [".azure-devices.net", ".azure-devices.cn", ".azure-devices.us", ".eventgrid.azure.net"];

/// The highest quality of service of a broker, and the most messages a second.
pub(super) fn limits(host: &str) -> (Qos, Option<NonZeroU32>) {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    if wire::default_alpn(&host, 443).is_some() {
        (Qos::AtLeastOnce, NonZeroU32::new(AWS_RATE))
    } else if AZURE.iter().any(|domain| host.ends_with(domain)) {
        (Qos::AtLeastOnce, None)
    } else {
        (Qos::ExactlyOnce, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cloud_brokers_are_known_by_their_names() {
        assert_eq!(limits("a-ats.iot.eu-west-1.amazonaws.com"), (Qos::AtLeastOnce, NonZeroU32::new(90)));
        assert_eq!(limits("Plant.azure-devices.net"), (Qos::AtLeastOnce, None));
        assert_eq!(limits("plant.westeurope-1.ts.eventgrid.azure.net"), (Qos::AtLeastOnce, None));
        assert_eq!(limits("broker"), (Qos::ExactlyOnce, None));
    }
}
