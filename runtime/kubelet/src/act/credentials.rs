//! Credentials for registries, from a pod's `imagePullSecrets`. They match an image as in the keyring of Kubernetes' kubelet.

use k8s_openapi::api::core::v1::{Pod, Secret};
use sampan_cri::PullCredentials;
use serde_json::{Map, Value};

use crate::context::Context;
use crate::env::ReferencedNames;
use crate::pod::spec;

/// The credentials in a pod's pull secrets that match an image, the most specific first. A secret that
/// does not exist is skipped, as Kubernetes does.
pub async fn of_pod(context: &Context, pod: &Pod, image: &str) -> Vec<PullCredentials> {
    let names = spec::spec(pod).and_then(|spec| spec.image_pull_secrets.as_deref()).unwrap_or_default();
    if names.is_empty() {
        return Vec::new();
    }
    let wanted = ReferencedNames {
        secrets: names.iter().map(|reference| reference.name.clone()).collect(),
        ..Default::default()
    };
    let Ok(refs) = context.objects.fetch(spec::namespace(pod), &wanted).await else { return Vec::new() };
    let secrets = names.iter().filter_map(|reference| refs.secret(&reference.name).ok());
    matching(secrets.filter_map(entries).flatten(), image)
}

/// The credentials in one secret that match an image, the most specific first.
pub fn from_secret(secret: &Secret, image: &str) -> Vec<PullCredentials> {
    matching(entries(secret).into_iter().flatten(), image)
}

/// The credentials among the entries of `auths` that match an image, the most specific first.
pub fn matching(entries: impl Iterator<Item = (String, Value)>, image: &str) -> Vec<PullCredentials> {
    let repository = repository(image);
    let mut keyring: Vec<_> =
        entries.filter_map(|(registry, entry)| Some((key(&registry), credentials(&entry)?))).collect();
    // In this order, a path comes before its host, and a name before a wildcard.
    keyring.sort_by(|(one, _), (other, _)| other.cmp(one));
    let found = |fits: &dyn Fn(&str) -> bool| {
        Vec::from_iter(
            keyring.iter().filter(|(key, _)| fits(key)).map(|(_, credentials)| credentials.clone()),
        )
    };
    let named = found(&|key| matches(key, &repository));
    if named.is_empty() && repository.starts_with("docker.io/") {
        // `docker login` stores Docker Hub's credentials under this name.
        return found(&|key| key == "index.docker.io");
    }
    named
}

/// The registries in a pull secret, each with its credentials.
fn entries(secret: &Secret) -> Option<Map<String, Value>> {
    let data =
        |key: &str| secret.data.as_ref().and_then(|data| data.get(key)).map(|value| value.0.as_slice());
    match secret.type_.as_deref() {
        Some("kubernetes.io/dockerconfigjson") => data(".dockerconfigjson")
            .and_then(|text| serde_json::from_slice::<Value>(text).ok())
            .and_then(|config| config.get("auths").and_then(Value::as_object).cloned()),
        Some("kubernetes.io/dockercfg") => {
            data(".dockercfg").and_then(|text| serde_json::from_slice(text).ok())
        }
        _ => None,
    }
}

fn credentials(entry: &Value) -> Option<PullCredentials> {
    let text = |key: &str| entry.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    let identity_token = text("identitytoken");
    let known = PullCredentials { username: text("username"), password: text("password"), identity_token };
    if !known.username.is_empty() && !known.password.is_empty() {
        return Some(known);
    }
    match PullCredentials::from_basic(&text("auth")) {
        Some(pair) => Some(PullCredentials { identity_token: known.identity_token, ..pair }),
        None => Some(known).filter(|known| !known.identity_token.is_empty()),
    }
}

/// A registry's host and path, without the scheme and the API's version.
fn key(registry: &str) -> String {
    let registry = registry.split_once("://").map_or(registry, |(_, rest)| rest);
    let (host, path) = registry.split_once('/').unwrap_or((registry, ""));
    match path.strip_prefix("v1/").or_else(|| path.strip_prefix("v2/")).unwrap_or(path) {
        "" | "v1" | "v2" => host.to_owned(),
        path => format!("{host}/{path}"),
    }
}

/// An image's full name without its tag or digest.
fn repository(image: &str) -> String {
    let (host, path) = match image.split_once('/') {
        Some(("index.docker.io", path)) => ("docker.io", path),
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
        _ => ("docker.io", image),
    };
    let path = path.split([':', '@']).next().unwrap_or_default();
    let library = if host == "docker.io" && !path.contains('/') { "library/" } else { "" };
    format!("{host}/{library}{path}")
}

/// Whether a key has the repository's port, a prefix of its path, and a glob for each label of its host.
fn matches(key: &str, repository: &str) -> bool {
    fn parts(name: &str) -> (Vec<&str>, &str, &str) {
        let (authority, path) = name.split_once('/').unwrap_or((name, ""));
        let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
        (host.split('.').collect(), port, path)
    }

    let (globs, key_port, prefix) = parts(key);
    let (labels, port, path) = parts(repository);
    // The brackets of an IPv6 address are no glob.
    let fits = |(glob, label): (&&str, &&str)| {
        glob == label || glob::Pattern::new(glob).is_ok_and(|glob| glob.matches(label))
    };
    key_port == port
        && path.starts_with(prefix)
        && globs.len() == labels.len()
        && globs.iter().zip(&labels).all(fits)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn registries_match_as_in_kubernetes() {
        for (registry, image, fits) in [
            ("https://index.docker.io/v1/", "sampan/hello", true),
            ("https://index.docker.io/v1/", "ghcr.io/a/b", false),
            ("docker.io", "hello:1", true),
            ("docker.io/library", "hello:1", true),
            ("docker.io/me", "index.docker.io/me/app", true),
            ("ghcr.io", "ghcr.io/a/b:1", true),
            ("ghcr.io/a", "ghcr.io/ab/b:1", true),
            ("ghcr.io/a/", "ghcr.io/ab/b:1", false),
            ("https://ghcr.io/v2/a", "ghcr.io/a/b@sha256:00", true),
            ("*.example.com", "r.example.com/x", true),
            ("*.example.com", "example.com/x", false),
            ("*.example.com", "a.b.example.com/x", false),
            ("eu-*.example.*:5000", "eu-1.example.org:5000/x", true),
            ("registry.*", "registry.example:5000/x", false),
            ("[fd00::1]:5000", "[fd00::1]:5000/x", true),
            ("host:5000", "host:5000/x", true),
            ("host", "host:5000/x", false),
        ] {
            let entry = (registry.to_owned(), json!({ "auth": "YTpi" }));
            assert_eq!(
                matching(std::iter::once(entry), image).len(),
                usize::from(fits),
                "{registry} {image}"
            );
        }
    }

    #[test]
    fn the_most_specific_credentials_come_first() {
        let config = json!({ "auths": {
            "ghcr.io": { "auth": "YTpi" }, "ghcr.io/team": { "username": "c", "password": "d" },
            "quay.io": { "auth": "eDp5" }, "*.io": { "auth": "bm86" },
            "https://ghcr.io/v2/": { "identitytoken": "t" }
        } });
        let secret: Secret = serde_json::from_value(json!({
            "type": "kubernetes.io/dockerconfigjson",
            "data": { ".dockerconfigjson": base64::engine::general_purpose::STANDARD.encode(config.to_string()) }
        }))
        .unwrap();
        let found: Vec<String> = from_secret(&secret, "ghcr.io/team/x")
            .into_iter()
            .map(|c| format!("{}:{}{}", c.username, c.password, c.identity_token))
            .collect();
        assert_eq!(found, ["c:d", "a:b", ":t", "no:"]);
    }
}
