//! Reads an `EncryptionConfiguration`. Errors name the field and never show a secret.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sampan_api::codec::yaml;
use serde_json::Value;

use super::cipher;
use super::kms::Kms;
use super::rules::{Key, MARK, Rule, Rules};
use sampan_kinds::validation::view::{list, text};

/// How long a call of a KMS plugin may take, unless the file says otherwise.
const KMS_TIMEOUT: Duration = Duration::from_secs(3);

/// The rules in the text of a file, YAML or JSON.
pub(super) fn parse(file: &str) -> Result<Rules, String> {
    let config = yaml::decode(file).and_then(|decoded| decoded.duplicate.map_or(Ok(decoded.value), Err));
    let config = config.map_err(|error| error.to_string())?;
    match (text(&config, "apiVersion"), text(&config, "kind")) {
        ("apiserver.config.k8s.io/v1", "EncryptionConfiguration") | ("v1", "EncryptionConfig") => {}
        _ => return Err("expected an EncryptionConfiguration of apiserver.config.k8s.io/v1".to_owned()),
    }
    let (mut named, mut plugins) = (Vec::new(), Vec::new());
    each(&config, "resources", |rule| {
        let resources =
            each(rule, "resources", |name| resource(name.as_str().unwrap_or_default(), &mut named))?;
        let keys = each(rule, "providers", |entry| provider(entry, &mut plugins))?;
        Ok(Rule { resources, keys: keys.into_iter().flatten().collect() })
    })
    .map(Rules)
}

/// Reads each item of a list that must not be empty.
fn each<T>(
    parent: &Value,
    field: &str,
    mut read: impl FnMut(&Value) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let items = list(parent, field);
    if items.is_empty() {
        return Err(format!("{field}: at least one is required"));
    }
    items
        .iter()
        .enumerate()
        .map(|(at, item)| read(item).map_err(|why| format!("{field}[{at}]: {why}")))
        .collect()
}

/// The group and plural of `secrets`, `deployments.apps`, `*.apps`, `*.` or `*.*`. `earlier` has those before it.
fn resource(name: &str, earlier: &mut Vec<(String, String)>) -> Result<(String, String), String> {
    let (plural, group) = name.split_once('.').unwrap_or((name, ""));
    if plural.is_empty()
        || name == "*"
        || (group == "*" && plural != "*")
        || name.contains(char::is_uppercase)
    {
        return Err(format!("{name:?} must be like secrets, deployments.apps, *.apps, *. or *.*"));
    }
    if matches!(group, "events.k8s.io" | "extensions") {
        return Err(format!(
            "{name:?} is stored under the name of another group, such as events or deployments.apps"
        ));
    }
    let group = if group.is_empty() { "core" } else { group };
    if earlier.iter().any(|other| [group, "*"].contains(&&*other.0) && [plural, "*"].contains(&&*other.1)) {
        return Err(format!("{name:?} is masked by an earlier entry"));
    }
    let resource = (group.to_owned(), plural.to_owned());
    earlier.push(resource.clone());
    Ok(resource)
}

/// `plugins` has the names of the earlier `kms` providers.
fn provider(entry: &Value, plugins: &mut Vec<String>) -> Result<Vec<Key>, String> {
    let only =
        entry.as_object().filter(|members| members.len() == 1).and_then(|members| members.iter().next());
    let (provider, settings) = only.ok_or("must name exactly one provider")?;
    match provider.as_str() {
        "identity" => Ok(vec![Key::Identity]),
        "aescbc" | "aesgcm" | "secretbox" => each(settings, "keys", |entry| key(provider, entry)),
        "kms" => Ok(vec![kms(settings, plugins)?]),
        other => Err(format!(
            "{other} is not supported; the providers are kms, secretbox, aesgcm, aescbc and identity"
        )),
    }
}

fn key(provider: &str, entry: &Value) -> Result<Key, String> {
    let name =
        Some(text(entry, "name")).filter(|name| !name.is_empty()).ok_or("name: a string is required")?;
    let secret = STANDARD.decode(text(entry, "secret").trim()).map_err(|_| "secret: must be base64")?;
    let lengths = if provider == "secretbox" { "32" } else { "16, 24 or 32" };
    let cipher = cipher::new(provider, &secret)
        .ok_or_else(|| format!("secret: has {} bytes, and {provider} needs {lengths}", secret.len()))?;
    Ok(Key::Secret { prefix: format!("{MARK}{provider}:v1:{name}:"), cipher })
}

fn kms(settings: &Value, earlier: &mut Vec<String>) -> Result<Key, String> {
    if text(settings, "apiVersion") != "v2" {
        return Err("apiVersion: must be v2; KMS v1 is not supported".to_owned());
    }
    if settings.get("cachesize").is_some() {
        return Err("cachesize: is not supported in v2".to_owned());
    }
    let name = text(settings, "name").to_owned();
    if name.is_empty() || name.contains(':') || earlier.contains(&name) {
        return Err("name: must be a string without ':' that is unique among kms providers".to_owned());
    }
    let timeout = settings.get("timeout").map_or(Some(KMS_TIMEOUT), |given| {
        Duration::try_from(sampan_api::duration::parse_go(given.as_str()?)?)
            .ok()
            .filter(|time| !time.is_zero())
    });
    let kms = Kms::new(
        text(settings, "endpoint"),
        timeout.ok_or("timeout: must be a positive duration such as 3s")?,
    )
    .ok_or("endpoint: must be like unix:///run/kms.sock")?;
    let prefix = format!("{MARK}kms:v2:{name}:");
    earlier.push(name);
    Ok(Key::Kms { prefix, kms: Arc::new(kms) })
}
