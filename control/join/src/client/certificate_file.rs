//! Finds the client certificates in a file that an administrator names. Private keys in it go nowhere.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::JoinError;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// The certificates (PEM) of all users of a kubeconfig, or those of a PEM file. There is at least one.
pub fn certificates_in(path: &Path) -> Result<Vec<String>, JoinError> {
    let text = read(path)?;
    let config: Value = serde_saphyr::from_str(&text).unwrap_or_default();
    let mut found = blocks(&text);
    for user in config.get("users").and_then(Value::as_array).into_iter().flatten() {
        let field = |name: &str| user.get("user")?.get(name)?.as_str().filter(|value| !value.is_empty());
        if let Some(data) = field("client-certificate-data") {
            let damaged =
                |_| JoinError::Kubeconfig("has a client-certificate-data that is not base64".to_owned());
            let bytes = STANDARD.decode(String::from_iter(data.split_whitespace())).map_err(damaged)?;
            found.extend(blocks(&String::from_utf8_lossy(&bytes)));
        } else if let Some(file) = field("client-certificate") {
            found.extend(blocks(&read(&path.with_file_name("").join(file))?));
        }
    }
    if found.is_empty() {
        return Err(JoinError::Damaged {
            path: path.to_owned(),
            what: "it has no client certificate".to_owned(),
        });
    }
    Ok(found)
}

fn read(path: &Path) -> Result<String, JoinError> {
    sampan_util::text::read(path).map_err(|source| JoinError::File { path: path.to_owned(), source })
}

fn blocks(text: &str) -> Vec<String> {
    let bodies = text.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END));
    bodies.map(|(body, _)| format!("{BEGIN}{body}{END}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_found_embedded_referenced_and_plain_and_keys_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let pem = |body: &str| format!("{BEGIN}\n{body}\n{END}\n");
        let config = format!(
            "clusters: [{{cluster: {{certificate-authority-data: {}}}}}]\nusers:\n- user: {{client-certificate-data: {}}}\n\
             - user: {{client-certificate: b.pem}}\n- user: {{token: t}}\n",
            STANDARD.encode(pem("ca")),
            STANDARD.encode(pem("a"))
        );
        let with_key = format!("-----BEGIN PRIVATE KEY-----\nk\n-----END PRIVATE KEY-----\n{}", pem("b"));
        for (name, text) in [("config", config.as_str()), ("b.pem", &with_key), ("other", "users: []")] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let found = |name| certificates_in(&dir.path().join(name)).ok();
        assert_eq!(found("config"), Some(vec![pem("a"), pem("b")]));
        assert_eq!((found("b.pem"), found("other"), found("missing")), (Some(vec![pem("b")]), None, None));
    }
}
