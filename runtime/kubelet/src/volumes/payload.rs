//! The files of a volume from config maps, secrets and the pod's own fields: paths,
//! bytes and modes. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, DownwardAPIVolumeFile, KeyToPath, Pod, Secret};

use super::error::PayloadError;
use crate::env::error::DownwardApiError;
use crate::env::field::{self, PodAddresses};
use crate::env::resource;
use crate::pod::resources::Amounts;
use crate::pod::spec;

/// One file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// Its content.
    pub data: Vec<u8>,
    /// Its mode.
    pub mode: u32,
    /// The user who owns it, if that is not the node's.
    pub owner: Option<u32>,
    /// The same for its group.
    pub group: Option<u32>,
}

/// Files by path, relative to the volume.
pub type Payload = BTreeMap<String, File>;

/// The mode of files for which none is specified.
pub const DEFAULT_MODE: i32 = 0o644;

/// The most bytes of all such files of a pod. Items and volumes may repeat a large key any number of times.
pub const MAX_BYTES: usize = 16 << 20;

/// Counts the bytes of files.
#[derive(Debug, Default)]
pub struct Total(usize);

impl Total {
    /// Adds the files of a payload.
    pub fn add_all(&mut self, payload: &Payload) -> Result<(), PayloadError> {
        self.add(payload.values().map(|file| file.data.len()).sum())
    }

    fn add(&mut self, bytes: usize) -> Result<(), PayloadError> {
        self.0 += bytes;
        if self.0 > MAX_BYTES { Err(PayloadError::TooLarge) } else { Ok(()) }
    }
}

fn file(data: Vec<u8>, mode: i32) -> File {
    File { data, mode: u32::try_from(mode).unwrap_or(0o644) & 0o777, owner: None, group: None }
}

/// A ConfigMap's files.
pub fn config_map(
    map: &ConfigMap,
    items: Option<&[KeyToPath]>,
    default_mode: i32,
    optional: bool,
) -> Result<Payload, PayloadError> {
    let text = map.data.iter().flatten().map(|(key, value)| (key.clone(), value.clone().into_bytes()));
    let binary = map.binary_data.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone()));
    project_keys(text.chain(binary).collect(), items, default_mode, optional, "config")
}

/// A Secret's files.
pub fn secret(
    secret: &Secret,
    items: Option<&[KeyToPath]>,
    default_mode: i32,
    optional: bool,
) -> Result<Payload, PayloadError> {
    let data = secret.data.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone()));
    project_keys(data.collect(), items, default_mode, optional, "secret")
}

fn project_keys(
    mut data: BTreeMap<String, Vec<u8>>,
    items: Option<&[KeyToPath]>,
    default_mode: i32,
    optional: bool,
    kind: &'static str,
) -> Result<Payload, PayloadError> {
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        return Ok(data.into_iter().map(|(key, value)| (key, file(value, default_mode))).collect());
    };
    let mut payload = Payload::new();
    let mut total = Total::default();
    for item in items {
        match data.get_mut(&item.key) {
            Some(value) => {
                total.add(value.len())?;
                payload
                    .insert(normalise(&item.path)?, file(value.clone(), item.mode.unwrap_or(default_mode)));
            }
            None if optional => {}
            None => return Err(PayloadError::KeyNotFound { kind, key: item.key.clone() }),
        }
    }
    Ok(payload)
}

/// The files of a downward API volume.
pub fn downward(
    pod: &Pod,
    pod_addresses: &PodAddresses,
    allocatable: &Amounts,
    items: &[DownwardAPIVolumeFile],
    default_mode: i32,
) -> Result<Payload, PayloadError> {
    let mut payload = Payload::new();
    let mut total = Total::default();
    for item in items {
        let value = if let Some(reference) = &item.field_ref {
            field::value(pod, pod_addresses, &reference.field_path)?
        } else if let Some(selector) = &item.resource_field_ref {
            let name = selector.container_name.as_deref().unwrap_or_default();
            let (_, container) = spec::container(pod, name)
                .ok_or_else(|| DownwardApiError::ContainerNotFound(name.to_owned()))?;
            resource::value(selector, pod, container, allocatable)?
        } else {
            continue;
        };
        total.add(value.len())?;
        payload.insert(normalise(&item.path)?, file(value.into_bytes(), item.mode.unwrap_or(default_mode)));
    }
    Ok(payload)
}

/// A service account's token. As in Kubernetes it is private if its readers are known: the user that all containers of
/// the pod run as, or the pod's `fsGroup`. `pod` is `None` if the node cannot change owners.
pub fn token(path: &str, token: &str, default_mode: i32, pod: Option<&Pod>) -> Result<Payload, PayloadError> {
    let of_pod = pod.and_then(|pod| spec::spec(pod)?.security_context.as_ref());
    let mut users = pod.into_iter().flat_map(spec::containers).map(|(_, container)| {
        container.security_context.as_ref().and_then(|own| own.run_as_user).or_else(|| of_pod?.run_as_user)
    });
    let user = users.next().flatten().filter(|first| users.all(|user| user == Some(*first)));
    let owner = user.and_then(|user| u32::try_from(user).ok());
    let is_private = owner.is_some() || of_pod.is_some_and(|context| context.fs_group.is_some());
    let file = file(token.as_bytes().to_vec(), if is_private { 0o600 } else { default_mode });
    Ok(Payload::from([(normalise(path)?, File { owner, ..file })]))
}

/// Normalises a path; it must not leave the volume.
fn normalise(path: &str) -> Result<String, PayloadError> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    if parts.is_empty() || parts.contains(&"..") || path.starts_with('/') {
        return Err(PayloadError::InvalidPath(path.to_owned()));
    }
    if parts.first().is_some_and(|first| first.starts_with("..")) {
        return Err(PayloadError::ReservedPath(path.to_owned()));
    }
    Ok(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn show(payload: &Payload) -> Vec<String> {
        payload
            .iter()
            .map(|(path, file)| format!("{path} {:o} {}", file.mode, String::from_utf8_lossy(&file.data)))
            .collect()
    }

    fn items(value: Value) -> Vec<KeyToPath> {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn all_keys_are_files_unless_items_pick_some() {
        let map: ConfigMap =
            serde_json::from_value(json!({ "data": { "a": "1", "b": "2" }, "binaryData": { "c": "AAE=" } }))
                .unwrap();
        assert_eq!(
            show(&config_map(&map, None, 0o644, false).unwrap()),
            ["a 644 1", "b 644 2", "c 644 \u{0}\u{1}"]
        );
        let some =
            items(json!([{ "key": "a", "path": "dir/x", "mode": 0o400 }, { "key": "b", "path": "./y" }]));
        assert_eq!(show(&config_map(&map, Some(&some), 0o640, false).unwrap()), ["dir/x 400 1", "y 640 2"]);
    }

    #[test]
    fn items_that_repeat_a_key_have_a_limit() {
        let map: ConfigMap = serde_json::from_value(json!({ "data": { "a": "x".repeat(1 << 20) } })).unwrap();
        let repeated =
            |count| items((0..count).map(|n| json!({ "key": "a", "path": format!("{n}") })).collect());
        assert_eq!(config_map(&map, Some(&repeated(16)), 0o644, false).unwrap().len(), 16);
        assert!(matches!(config_map(&map, Some(&repeated(17)), 0o644, false), Err(PayloadError::TooLarge)));
    }

    #[test]
    fn a_missing_key_is_an_error_unless_it_is_optional() {
        let some = items(json!([{ "key": "nope", "path": "x" }]));
        let (map, sec) = (ConfigMap::default(), Secret::default());
        let error = config_map(&map, Some(&some), 0o644, false).unwrap_err();
        assert_eq!(error.to_string(), "references non-existent config key: nope");
        let error = secret(&sec, Some(&some), 0o644, false).unwrap_err();
        assert_eq!(error.to_string(), "references non-existent secret key: nope");
        assert!(config_map(&map, Some(&some), 0o644, true).unwrap().is_empty());
    }

    #[test]
    fn no_path_leads_out_of_the_volume() {
        for path in ["../x", "a/../../x", "/etc/passwd", "", "..data", "."] {
            let some = items(json!([{ "key": "a", "path": path }]));
            let map = serde_json::from_value(json!({ "data": { "a": "1" } })).unwrap();
            assert!(config_map(&map, Some(&some), 0o644, false).is_err(), "{path:?}");
        }
    }

    #[test]
    fn downward_files_hold_the_pods_own_fields() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": { "name": "p", "labels": { "a": "b" } },
            "spec": { "containers": [{ "name": "c", "resources": { "limits": { "memory": "1Mi" } } }] }
        }))
        .unwrap();
        let files: Vec<DownwardAPIVolumeFile> = serde_json::from_value(json!([
            { "path": "labels", "fieldRef": { "fieldPath": "metadata.labels" } },
            { "path": "mem", "mode": 0o600,
              "resourceFieldRef": { "containerName": "c", "resource": "limits.memory", "divisor": "1Ki" } }
        ]))
        .unwrap();
        let pod_addresses = PodAddresses { pod_ips: vec![], host_ips: vec!["192.0.2.1".parse().unwrap()] };
        let payload = downward(&pod, &pod_addresses, &Amounts::new(), &files, 0o644).unwrap();
        assert_eq!(show(&payload), ["labels 644 a=\"b\"", "mem 600 1024"]);
    }
}
