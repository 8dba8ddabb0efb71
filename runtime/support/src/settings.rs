//! What a bundle has of flags, configuration files and environment variables: all names, and the values of an allow-list.

use serde_json::Value;

use crate::mask::{Masker, REDACTED};
use crate::objects::has;

/// Settings whose values are kept, with credentials in URLs masked.
const UNREDACTED_SETTINGS: &str = "advertise-address bind-address cluster-cidr config container-runtime-endpoint data-dir \
    default-local-storage-path device disable emulated-version endpoint extra-cluster-cidr kube-reserved link log-level \
    max-pods node-ip node-label node-name node-taint pod-manifest-path private-registry proxy-mode resolv-conf server \
    service-cidr snapshot-dir snapshot-retention snapshot-schedule system-reserved tls-san";
const UNREDACTED_PREFIXES: [&str; 4] = ["container-log-", "eviction-", "otlp-", "shutdown-"];
/// Parts of the names of settings whose values are searched for in logs.
const SENSITIVE: [&str; 6] = ["auth", "headers", "key", "pass", "secret", "token"];

fn is_shown(name: &str) -> bool {
    has(UNREDACTED_SETTINGS, name)
        || name.ends_with("-port")
        || UNREDACTED_PREFIXES.iter().any(|prefix| name.starts_with(*prefix))
}

/// A setting's value without the credentials and the query of a URL.
fn redact_value(name: &str, value: &str) -> String {
    match value.split_once("://") {
        _ if !is_shown(name) => REDACTED.to_owned(),
        Some((scheme, rest)) => {
            format!(
                "{scheme}://{}",
                rest.rsplit('@').next().and_then(|rest| rest.split('?').next()).unwrap_or_default()
            )
        }
        None if value.contains('@') => REDACTED.to_owned(),
        None => value.to_owned(),
    }
}

/// A command line after the program's name, with values redacted.
pub(crate) fn redact_arguments(arguments: &[String]) -> Vec<String> {
    let mut flag = "";
    let mut redacted: Vec<String> = arguments.first().cloned().into_iter().collect();
    for argument in arguments.iter().skip(1) {
        let previous = std::mem::take(&mut flag);
        redacted.push(match argument.strip_prefix("--").map(|rest| (rest, rest.split_once('='))) {
            Some((_, Some((name, value)))) => format!("--{name}={}", redact_value(name, value)),
            Some((name, None)) => {
                flag = name;
                argument.clone()
            }
            None => redact_value(previous, argument),
        });
    }
    redacted
}

/// Learns the secrets in a command line.
pub(crate) fn learn_arguments(arguments: &[String], masker: &mut Masker) {
    masker.learn_credentials(arguments.join(" ").as_bytes());
    for (index, argument) in arguments.iter().enumerate() {
        let Some(flag) = argument.strip_prefix("--") else { continue };
        let next = arguments.get(index + 1).filter(|next| !next.starts_with('-'));
        if let Some((name, value)) = flag.split_once('=').or(next.map(|value| (flag, value.as_str()))) {
            learn(name, value, masker);
        }
    }
}

/// Learns the secrets in a setting or an environment variable.
pub(crate) fn learn(name: &str, value: &str, masker: &mut Masker) {
    let name = name.to_ascii_lowercase();
    let is_path = value.starts_with('/') && std::path::Path::new(value).exists();
    if SENSITIVE.iter().any(|part| name.contains(*part)) && !is_path && !has("true false", value) {
        masker.learn_secret(value.as_bytes());
    } else {
        masker.learn_credentials(value.as_bytes());
    }
}

/// Learns the secrets in a YAML file's settings, and redacts them.
pub(crate) fn redact_file(value: &mut Value, name: &str, masker: &mut Masker) {
    match value {
        Value::Object(members) => {
            for (key, mut member) in std::mem::take(members) {
                redact_file(&mut member, &key, masker);
                // A key of registries.yaml is a host, which may have been written with credentials.
                members.insert(key.rsplit('@').next().unwrap_or_default().to_owned(), member);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| redact_file(item, name, masker)),
        Value::String(_) | Value::Number(_) => {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            learn(name, &text, masker);
            *value = redact_value(name, &text).into();
        }
        Value::Null | Value::Bool(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn flags_keep_their_names_and_harmless_values() {
        let given = "agent --token a --new=b -tc --server https://u:d@host:1/?e --max-pods=5 -t f";
        let given: Vec<String> = given.split(' ').map(str::to_owned).collect();
        let wanted = "agent --token # --new=# # --server https://host:1/ --max-pods=5 # #";
        assert_eq!(redact_arguments(&given).join(" "), wanted.replace('#', REDACTED));
    }

    #[test]
    fn values_of_sensitive_flags_are_learned_in_both_forms() {
        let mut masker = Masker::new().unwrap();
        let given =
            "server --registry-auth=first1 --x-headers second2 --node-name third3 --keys --disable-agent";
        learn_arguments(&Vec::from_iter(given.split(' ').map(str::to_owned)), &mut masker);
        assert_eq!(
            masker.mask(b"first1 second2 third3 --disable-agent"),
            "[redacted] [redacted] third3 --disable-agent"
        );
    }

    #[test]
    fn passwords_of_a_file_are_redacted_and_learned() {
        let mut masker = Masker::new().unwrap();
        let mut file =
            json!({"configs": {"u:p@host": {"auth": {"password": 123_456}}}, "endpoint": ["https://u:p@h"]});
        redact_file(&mut file, "", &mut masker);
        assert_eq!(
            file,
            json!({"configs": {"host": {"auth": {"password": REDACTED}}}, "endpoint": ["https://h"]})
        );
        assert_eq!(masker.mask(b"123456"), REDACTED);
    }
}
