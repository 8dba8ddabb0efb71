//! The credentials that `docker login` has stored: in `config.json`, or with the credential helper that it names.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use sampan_cri::PullCredentials;
use sampan_images::{Access, Reference};
use sampan_kubelet::act::credentials::matching;
use sampan_util::bounded;
use serde_json::Value;

/// The user's credentials for an image, or for an address that begins with `oci://`.
pub(crate) fn access(name: &str) -> Access {
    let directory = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    let directory = directory.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".docker")));
    let config = directory.and_then(|directory| bounded::read_small(directory.join("config.json")).ok());
    let reference = name.strip_prefix("oci://").unwrap_or(name).parse::<Reference>().ok();
    let credentials = config.zip(reference).map(|(config, reference)| credentials(&config, &reference));
    Access { credentials: credentials.unwrap_or_default(), ..Access::default() }
}

fn credentials(config: &[u8], reference: &Reference) -> Vec<PullCredentials> {
    let warn = |error: &serde_json::Error| {
        super::print_notice(&format!("Docker's config.json is not used: {error}"))
    };
    let parsed: Value = serde_json::from_slice(config).inspect_err(warn).unwrap_or_default();
    let server = match reference.domain() {
        "docker.io" => "https://index.docker.io/v1/",
        other => other,
    };
    let helper =
        parsed.get("credHelpers").and_then(|helpers| helpers.get(server)).or(parsed.get("credsStore"));
    let mut found =
        Vec::from_iter(helper.and_then(Value::as_str).and_then(|helper| call_helper(helper, server)));
    let entries = parsed.get("auths").and_then(Value::as_object).cloned().unwrap_or_default();
    found.extend(matching(entries.into_iter(), &reference.repository()));
    found
}

/// Asks a credential helper; `None` if it has nothing for the server.
fn call_helper(helper: &str, server: &str) -> Option<PullCredentials> {
    let program = format!("docker-credential-{helper}");
    let started = Command::new(&program).arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = started
        .inspect_err(|error| super::print_notice(&format!("failed to run {program}: {error}")))
        .ok()?;
    let sent = child.stdin.take().map(|mut input| input.write_all(server.as_bytes()));
    let output = child
        .wait_with_output()
        .ok()
        .filter(|output| output.status.success() && matches!(sent, Some(Ok(()))))?;
    let response: Value = serde_json::from_slice(&output.stdout).ok()?;
    let text = |key: &str| response.get(key).and_then(Value::as_str).map(str::to_owned);
    let (username, secret) = (text("Username")?, text("Secret")?);
    Some(if username == "<token>" {
        PullCredentials { identity_token: secret, ..PullCredentials::default() }
    } else {
        PullCredentials { username, password: secret, ..PullCredentials::default() }
    })
}
