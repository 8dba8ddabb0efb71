//! Configurations as users write them.

use sampan_guest::mqtt::Qos;
use sampan_telegraf::settings::LOAD_MEMORY;

use super::*;
use crate::format::json::Layout;

const OUTPUT: &str = "[[outputs.influxdb]]\nurls = ['http://db:8086']\n";

fn with_variables(text: &str, variables: &[(&str, &str)]) -> Result<Config> {
    let variable =
        |name: &str| variables.iter().find(|(own, _)| *own == name).map(|(_, value)| (*value).to_owned());
    parse(&[("a.conf".into(), text.into())].into(), &variable, &Budget::new(crate::IMAGE, LOAD_MEMORY))
}

pub fn config(text: &str) -> Result<Config> {
    with_variables(text, &[("SAMPAN_MQTT_BROKER", "mqtt://broker")])
}

#[test]
fn an_output_alone_gets_the_readings_of_the_pollers() {
    let config = config(OUTPUT).unwrap();
    assert_eq!(config.broker.address, "broker:1883");
    assert_eq!(config.warnings, [""; 0]);
    let input = &config.inputs[0];
    assert_eq!((input.qos, &input.topic_tag, &input.layout), (Qos::AtLeastOnce, &None, &Layout::Readings));
    for (topic, is_taken) in [
        ("modbus/meter/1/readings", true),
        ("opcua/plc/readings", true),
        ("opcua/plc/line/readings", true),
        ("modbus/meter/1/status", false),
    ] {
        assert_eq!(input.takes(topic), is_taken, "{topic}");
    }
}

#[test]
fn a_whole_file_of_telegraf_works_and_names_what_has_no_effect() {
    let text = "[agent]\ninterval = '10s'\nflush_interval = '5s'\nmetric_batch_size = 50\n[[inputs.cpu]]\n\
                [[inputs.mqtt_consumer]]\nservers = ['ssl://far']\ntopics = ['$share/g/a/#']\nqos = 1\n\
                username = 'anna'\nclient_id = 'c'\npersistent_session = true\ndata_format = 'json'\n\
                [[outputs.file]]\n[[outputs.influxdb_v2]]\nurls = ['https://db']\ntoken = '${TOKEN}'\n\
                flush_interval = '1m'\nconcurrent_writes = 2";
    let variables = [("TOKEN", "t"), ("SAMPAN_MQTT_PASSWORD", "p"), ("HTTPS_PROXY", "proxy:3128")];
    let config = with_variables(text, &variables).unwrap();
    assert_eq!((config.broker.address.as_str(), config.broker.tls.is_some()), ("far:8883", true));
    assert_eq!(config.broker.login, Some(("anna".into(), "p".into())));
    assert!(config.inputs[0].takes("a/b"));
    assert_eq!(config.inputs[0].topic_tag.as_deref(), Some("topic"));
    assert_eq!(config.outputs[0].batching, Batching { interval: Duration::from_mins(1), size: 50 });
    assert_eq!(config.outputs[0].servers[0].proxy.as_ref().map(|proxy| proxy.port), Some(3128));
    let ignored = "a.conf: these have no effect: agent.interval, inputs.cpu, outputs.file";
    assert_eq!(config.warnings, ["a.conf:19: concurrent_writes has no effect", ignored]);
}

#[test]
fn a_mistake_is_named_with_its_line() {
    for (rest, expected) in [
        ("databse = 'x'", "a.conf:3: databse is not a known key here"),
        ("password = 'x${NONE}'", "a.conf:3: password has a variable that is not set"),
        ("password = '@{store:key}'", "a.conf:3: password names a secret store"),
        ("tls_cert = '/c'", "a.conf:3: tls_cert needs tls_key"),
        ("tls_min_version = 'TLS13'", "a.conf:3: tls_min_version cannot"),
        ("http_headers = {A = \"b\\r\\nC: d\"}", "a.conf:3: A has a line break"),
        ("[[outputs.influxdb]]\nurls = ['udp://db:8089']", "a.conf:4: urls must be http://"),
        ("[[outputs.http]]\nurl = 'http://h'\ndata_format = 'csv'", "a.conf:5: data_format must be one of"),
        (
            "[[outputs.http]]\nurl = 'http://h'\ntoken_url = 'http://i'",
            "a.conf:5: token_url is not supported",
        ),
        ("[[outputs.prometheus_client]]\nip_range = ['10.0.0.0/33']", "a.conf:4: ip_range must"),
        ("[[aggregators.basicstats]]\nstats = ['median']", "a.conf:4: stats has \"median\""),
        ("[[aggregators.basicstats]]\nperiod = '0s'", "a.conf:4: period must"),
        ("[[inputs.mqtt_consumer]]\ntopics = ['a/#/b']", "a.conf:4: topics has the invalid filter"),
        ("[[inputs.mqtt_consumer]]\nservers = ['ws://h']", "a.conf:4: servers must"),
        (
            "[[inputs.mqtt_consumer]]\n[[inputs.mqtt_consumer]]\nservers = ['other']",
            "a.conf:5: servers or the login",
        ),
    ] {
        let error = config(&format!("{OUTPUT}{rest}")).err().unwrap();
        assert!(error.starts_with(expected), "{error}");
    }
    assert!(config("[[inputs.cpu]]").err().unwrap().starts_with("there is no [[outputs.influxdb]]"));
    assert!(with_variables(OUTPUT, &[]).err().unwrap().starts_with("set SAMPAN_MQTT_BROKER"));
}

#[test]
fn outputs_have_names_of_their_own_that_a_new_password_does_not_change() {
    let ids = |text: &str| Vec::from_iter(config(text).unwrap().outputs.into_iter().map(|output| output.id));
    let first = ids(OUTPUT).remove(0);
    let all = ids(&format!("{OUTPUT}password = 'new'\n{OUTPUT}{OUTPUT}alias = '../up'"));
    assert_eq!(all, [first.clone(), format!("{first}x"), "%2E%2E%2Fup".into()]);
}
