//! Tests of reading `mosquitto.conf`.

use super::*;

fn parse(text: &str) -> Result<(Config, Vec<String>), String> {
    let mut parser = Parser::new();
    parser.parse("m.conf", text, 0)?;
    Ok((parser.finish(None)?, parser.warnings))
}

#[test]
fn without_a_listener_only_the_pod_itself_can_connect() {
    let listener = parse("").unwrap().0.listeners.remove(0);
    assert!(!listener.addresses.is_empty() && listener.addresses.iter().all(IpAddr::is_loopback));
    assert_eq!(listener.security.allow_anonymous, Some(true));
    let listener = Parser::new().finish(Some(&("u".into(), "p".into()))).unwrap().listeners.remove(0);
    assert_eq!((listener.addresses, listener.security.allow_anonymous), (vec![], None));
}

#[test]
fn a_restriction_that_would_not_hold_is_refused() {
    for (text, message) in [
        ("listener 1883\nplugin x.so", "m.conf:2: plugin"),
        ("acl_fil a", "may restrict access"),
        ("pasword_file a", "may restrict access"),
        ("listener 1883\ncrlfile a", "may restrict access"),
        ("listener 1883\nwebsockets_origin a", "may restrict access"),
        ("listener 1\ncertfile a\nkeyfile b\ncapath c\nrequire_certificate true", "set cafile"),
        ("listener 1883\nlistener 1883 10.0.0.1", "has that port"),
        ("listener 1883\naccept_protocol_versions 5", "may restrict access"),
        ("per_listener_setting true", "may restrict access"),
        ("use_username_as_client_id true", "may restrict access"),
        ("clientid_prefix a", "may restrict access"),
        ("include conf.d", "may restrict access"),
        ("certfile a\nkeyfile b\nlistener 8883", "before the first"),
        ("listener 8883\ncafile a\nrequire_certificate true", "needs both certfile and keyfile"),
        ("listener 1\nallow_anonymous false\nlistener 2\nallow_anonymous true", "per_listener_settings"),
        ("allow_anonymous yes", "expected true or false"),
        ("connection a\naddress b\ntopic # out 1\nbridge_alpn x", "TLS needs bridge_cafile"),
        ("topic # out 1", "must follow"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.contains(message), "{text}: {error}");
    }
}

#[test]
fn other_options_warn_by_name() {
    let text =
        "listener 1883\nallow_anonymous true\npid_file x\nlistener 9001\nprotocol websockets\nhttp_dir www";
    let (config, warnings) = parse(text).unwrap();
    assert_eq!(config.listeners[1].protocol, Protocol::WebSocket);
    assert!(matches!(&warnings[..], [a, b] if a.contains(":3: pid_file") && b.contains(":6: http_dir")));
}

#[test]
fn a_listener_inherits_restrictions_but_no_permission() {
    let text = "per_listener_settings true\nallow_anonymous true\nacl_file a\nlistener 1\npassword_file p";
    let security = parse(text).unwrap().0.listeners.remove(0).security;
    assert_eq!((security.allow_anonymous, security.acl_file), (None, Some("a".into())));
}

#[test]
fn a_bridge_maps_topics_by_their_prefixes() {
    let text = "connection c\naddress h [::1]:8883\ntopic # both 1 l/ r/x/\ntopic \"\" out 1 a \"b c\"\ntopic t/+ in 2 \"\" s/";
    let bridge = parse(text).unwrap().0.bridges.remove(0);
    assert_eq!(bridge.addresses, [("h".to_owned(), 1883), ("::1".to_owned(), 8883)]);
    for (rules, from, to) in [
        (&bridge.outgoing, "l/1", Some("r/x/1")),
        (&bridge.outgoing, "l", Some("r/x")),
        (&bridge.outgoing, "a", Some("b c")),
        (&bridge.outgoing, "t/1", None),
        (&bridge.incoming, "r/x/1", Some("l/1")),
        (&bridge.incoming, "s/t/1", Some("t/1")),
    ] {
        assert_eq!(Rule::map(rules, from).as_deref(), to, "{from}");
    }
}

#[test]
fn a_limit_of_queues_that_cuts_a_bridges_backlog_warns() {
    let (_, warnings) = parse("max_queued_messages 1000\nconnection a\naddress b\ntopic # out 1").unwrap();
    assert!(warnings.iter().any(|warning| warning.contains("above max_queued_messages")), "{warnings:?}");
}

#[test]
fn a_misspelt_option_of_tls_is_refused() {
    for name in [
        "bridge_ca_file",
        "bridge_ca",
        "brigde_cafle",
        "bridge-alpn",
        "ca_file",
        "key_file",
        "cetrfile",
        "kyefile",
    ] {
        let error =
            parse(&format!("listener 1\nconnection a\naddress b\ntopic # out 1\n{name} x")).unwrap_err();
        assert!(error.contains(&format!(":5: {name}: ")) && error.contains("TLS"), "{error}");
    }
    assert!(parse("connection a\naddress b\ntopic # out 1\nbridge_attempt_unsubscribe false").is_ok());
}

#[test]
fn a_bridge_to_a_port_for_tls_warns_if_it_has_none() {
    for (rest, warns) in [("8883", true), ("443", true), ("1883", false), ("8883\nbridge_cafile c", false)] {
        let (_, warnings) = parse(&format!("connection a\ntopic # out 1\naddress b:{rest}")).unwrap();
        let is_it = |warning: &String| warning.starts_with("connection a:") && warning.contains("plain text");
        assert_eq!(warnings.iter().any(is_it), warns, "{rest}");
    }
}

#[test]
fn a_rule_with_a_prefix_wins_over_an_earlier_one_without() {
    let bridge =
        parse("connection c\naddress h\ntopic # out 1\ntopic a/# out 1 \"\" r/").unwrap().0.bridges.remove(0);
    assert_eq!(Rule::map(&bridge.outgoing, "a/1").unwrap(), "r/a/1");
    assert_eq!(Rule::map(&bridge.outgoing, "b/1").unwrap(), "b/1");
}

#[test]
fn bridge_insecure_needs_an_own_ca() {
    for (trust, accepts) in [("bridge_cafile c", true), ("bridge_tls_use_os_certs true", false), ("", false)]
    {
        let text = format!("connection c\naddress h\ntopic # out 1\nbridge_insecure true\n{trust}");
        let (config, warnings) = parse(&text).unwrap();
        assert_eq!(config.bridges[0].tls.accepts_any_name(), accepts);
        assert_eq!(warnings.iter().any(|warning| warning.contains("bridge_insecure")), !accepts);
    }
}
