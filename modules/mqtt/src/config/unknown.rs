//! Decides which unknown options must not be ignored.

/// An unknown option whose name contains one of these restricts access, or is a misspelling of one that does.
const RESTRICTING: [&str; 30] = [
    "accept",
    "acl",
    "allow",
    "anon",
    "auth",
    "bind",
    "cafile",
    "capath",
    "cert",
    "cipher",
    "client_id",
    "clientid",
    "crl",
    "deny",
    "ident",
    "includ",
    "keyf",
    "listen",
    "mount",
    "ocsp",
    "origin",
    "pas",
    "plugin",
    "psk",
    "require",
    "ssl",
    "subject",
    "tls",
    "usern",
    "verif",
];

/// The names of these options are also recognised with two wrong letters.
const TLS: [&str; 11] = [
    "cafile",
    "capath",
    "certfile",
    "keyfile",
    "dhparamfile",
    "tls_version",
    "bridge_cafile",
    "bridge_capath",
    "bridge_certfile",
    "bridge_keyfile",
    "bridge_alpn",
];
/// Mosquitto's options that begin with `bridge`, are not supported, and have nothing to do with TLS.
const HARMLESS: [&str; 7] = [
    "bridge_fatal_sub_errors",
    "bridge_max_topic_alias",
    "bridge_receive_maximum",
    "bridge_reload_type",
    "bridge_session_expiry_interval",
    "bridge_tcp_keepalive",
    "bridge_tcp_user_timeout",
];

/// Whether an unknown option may be meant to restrict access, or to set up TLS.
pub fn may_protect(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    RESTRICTING.iter().any(|part| name.contains(part))
        || (name.starts_with("bridge") && !HARMLESS.contains(&name.as_str()))
        || TLS.iter().any(|option| strsim::osa_distance(&name, option) <= 2)
}
