//! Maps, and what is made of them.

use std::time::Duration;

use opcua_types::{DataChangeTrigger, NodeId};
use sampan_telegraf::config::Budget;
use sampan_telegraf::settings::LOAD_MEMORY;

use super::*;
use crate::pki::fixtures::path;
use crate::ua::{Login, Mode, Policy};

const NODES: &str = "nodes = [{ name = 'a', id = 'i=1' }]";

fn load_with(text: &str, named: &NamedFiles) -> Result<Map, String> {
    let files = [("a.conf".to_owned(), text.to_owned())].into();
    let variables = |name: &str| (name == "PASSWORD").then(|| "se\"cret".to_owned());
    parse(&files, &variables, &Budget::new(crate::IMAGE, LOAD_MEMORY), named, Purpose::Run)
}

pub fn load(text: &str) -> Result<Map, String> {
    load_with(text, &NamedFiles::default())
}

#[test]
fn nodes_inherit_from_their_groups() {
    let map = load(
        r#"
        [[inputs.opcua_listener]]
          name = "line/1"
          [[inputs.opcua_listener.group]]
            name = "tank"
            namespace = 3
            identifier_type = "i"
            sampling_interval = "2s"
            tags = [["hall", "1"], ["kind", "old"]]
            [[inputs.opcua_listener.group.nodes]]
              name = "level"
              identifier = "1001"
              default_tags = { kind = "new" }
              monitoring_params.data_change_filter = { deadband_type = "Absolute", deadband_value = 0.5 }
            [[inputs.opcua_listener.group.nodes]]
              name = "limit"
              namespace_uri = "urn:a;b"
              identifier_type = "s"
              identifier = "x;i=1"
              writable = true
              max = 5
        "#,
    )
    .unwrap();
    let [input] = &map.inputs[..] else { unreachable!() };
    let [level, limit] = &input.nodes[..] else { unreachable!() };
    assert_eq!((input.topic.as_str(), map.warnings.len()), ("line%2F1", 0));
    assert_eq!((level.address.text.as_str(), level.series.measurement.as_str()), ("ns=3;i=1001", "tank"));
    assert_eq!(level.series.tags.values().collect::<Vec<_>>(), ["1", "new"]);
    assert_eq!(level.monitoring.sampling_interval, Duration::from_secs(2));
    let filter = level.monitoring.filter.as_ref().unwrap();
    assert_eq!(
        (filter.trigger, filter.deadband_type, filter.deadband_value),
        (DataChangeTrigger::StatusValue, 1, 0.5)
    );
    assert_eq!((&level.range, &limit.range), (&None, &Some(f64::NEG_INFINITY..=5.0)));
    assert_eq!(limit.address.resolve([(4, "urn:a;b")].into_iter()), Ok(NodeId::new(4, "x;i=1")));
    assert!(limit.address.resolve([(4, "urn:a")].into_iter()).is_err());
}

#[test]
fn ids_of_each_type_are_parsed_or_refused() {
    for text in
        ["i=85", "ns=2;s=\"DB\".\"a;b\"", "ns=1;g=72962b91-fa75-4ae6-8d28-b404dc7daf63", "ns=1;b=AQI="]
    {
        assert_eq!(Address::parse(text).unwrap().resolve(std::iter::empty()).unwrap().to_string(), text);
    }
    for text in ["", "85", "ns=2", "ns=70000;i=1", "i=x", "s=", "g=1", "b=!", "nsu=;i=1", "€=1"] {
        assert_eq!(Address::parse(text), None, "{text}");
    }
}

#[test]
fn a_mistake_is_named_with_its_line() {
    let certificate = format!("certificate = '{}'", path("client.pem"));
    let unsigned = format!("security_policy = 'None'\nremote_certificate = '{}'", path("root.pem"));
    for (keys, expected) in [
        ("endpoint = 'http://plc'", "2: endpoint must be a URL"),
        ("\nsecurity_polcy = 'None'", "3: security_polcy is not a known key"),
        (
            "security_policy = 'None'\nsecurity_mode = 'Sign'",
            "3: security_mode and security_policy must both",
        ),
        ("auth_method = 'UserName'\nusername = 'a'", "1: password is missing"),
        ("username = 'a'\npassword = '${UNSET}'", "3: password has a variable that is not set"),
        ("username = 'a'\npassword = '@{vault:a}'", "3: password names a secret store"),
        ("certificate = '/missing.pem'", "2: certificate names /missing.pem, which cannot be used"),
        (&certificate, "1: private_key is missing"),
        (&format!("{certificate}\nprivate_key = '{}'", path("server.key")), "3: private_key names"),
        (&unsigned, "2: security_policy must sign"),
        ("remote_fingerprint = 'ab'", "2: remote_fingerprint must be"),
        ("interval = '1ms'", "2: interval must be at least"),
        ("group = [{ nodes = [{ name = 'b', ident = 'x' }] }]", "2: ident is not a known key"),
        ("group = [{ nodes = [{ name = 'b', id = 'i=1', namespace = '1' }] }]", "2: id excludes"),
        ("group = [{ nodes = [{ name = 'b', id = 'i=1', max = 1 }] }]", "2: max needs writable"),
        ("group = [{ nodes = [{ name = 'Quality', id = 'i=1' }] }]", "2: name \"Quality\" is that of"),
        ("group = [{ nodes = [{ name = 'a', id = 'i=1' }] }]", "2: name \"a\" is repeated"),
        (
            "group = [{ namespace = '1', identifier_type = 'i', nodes = [{ name = 'b', identifier = 'x' }] }]",
            "2: identifier does not fit",
        ),
        ("browse.paths = [{ pattern = '{a' }]", "2: pattern is invalid"),
    ] {
        let error = load(&format!("[[inputs.opcua]]\n{keys}\n{NODES}")).err().unwrap_or_default();
        assert!(error.starts_with(&format!("a.conf:{expected}")), "{keys}: {error}");
    }
    assert!(load("[[inputs.opcua]]").err().unwrap().starts_with("a.conf:1: nodes is missing"));
    assert!(load(&format!("[[inputs.opcua]]\n{NODES}\n").repeat(33)).err().unwrap().contains("limit of 32"));
}

#[test]
fn a_key_without_effect_is_named_in_a_warning() {
    let keys = "security_mode = 'None'\ncertificate = '/missing'\nusername = ''\ninterval = '1s'\nconnect_fail_behavior = 'error'";
    let map = load(&format!("[[inputs.opcua_listener]]\n{keys}\n{NODES}")).unwrap();
    let names: Vec<_> = map.warnings.iter().map(|warning| warning.split(' ').nth(1).unwrap()).collect();
    assert_eq!(names, ["interval", "connect_fail_behavior", "certificate"]);
}

#[test]
fn security_and_the_user_are_read() {
    let keys = "security_policy = 'Aes256Sha256RsaPss'\nsecurity_mode = 'Sign'\nusername = 'a'\npassword = \"${PASSWORD}\"";
    let server = load(&format!("[[inputs.opcua]]\n{keys}\n{NODES}")).unwrap().inputs.remove(0).server;
    assert_eq!((server.policies, server.modes), (vec![Some(Policy::Aes256Sha256RsaPss)], vec![Mode::Sign]));
    assert!(
        server.login
            == Login::Password { user: "a".into(), password: "se\"cret".into(), allows_plaintext: false }
    );
}

#[test]
fn inputs_of_one_name_share_a_topic_only_on_one_server() {
    let input = |host| format!("[[inputs.opcua]]\nendpoint = 'opc.tcp://{host}'\n{NODES}\n");
    let topics =
        |text: String| load(&text).map(|map| Vec::from_iter(map.inputs.into_iter().map(|input| input.topic)));
    assert_eq!(topics(input("a") + &input("a")).unwrap(), ["opcua", "opcua"]);
    assert_eq!(topics(input("a") + &input("b")).unwrap(), ["opcua@a:4840", "opcua@b:4840"]);
    let writable = input("a").replace(" }]", ", writable = true }]");
    assert!(topics(writable.repeat(2)).unwrap_err().contains("two writable nodes"));
}

#[test]
fn a_named_file_that_appears_or_changes_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ca.pem");
    let text = format!("[[inputs.opcua]]\nremote_certificate = '{}'\n{NODES}", file.display());
    let named = NamedFiles::default();
    assert!(load_with(&text, &named).is_err());
    for name in ["root.pem", "issuer.pem"] {
        assert!(!named.take_change());
        std::fs::copy(path(name), &file).unwrap();
        assert!(named.take_change());
        assert!(load_with(&text, &named).is_ok());
    }
}
