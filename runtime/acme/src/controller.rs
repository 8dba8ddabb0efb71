//! Keeps the Secrets of the wanted certificates up to date.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams, PartialObjectMeta, Patch, PatchParams, PostParams};
use sampan_client::ObjectKey;
use sampan_client::list_watch::list_watch;
use sampan_images::Digest;
use sampan_problems::{ACME_ERROR, TLS_SECRETS};
use sampan_util::error::chain;
use serde_json::json;
use tokio::sync::Notify;

use crate::decide::{self, State, Wanted};
use crate::error::AcmeError;
use crate::order::{Issued, NAMESPACE, Request};
use crate::settings::{self, Settings, Values};

const SETTINGS: &str = "acme";
/// The annotation of a certificate's Secret with its [`State`].
const STATE: &str = "sampan.dev/acme";
/// The pause between two rounds without a change. A round without an order only reads the API.
const INTERVAL: Duration = Duration::from_mins(1);
/// The most characters of an error in a Secret.
const MAX_MESSAGE: usize = 600;

/// Runs for as long as it is polled.
pub async fn run(client: kube::Client) {
    let changed = Notify::new();
    let secrets = Api::<PartialObjectMeta<Secret>>::namespaced(client.clone(), NAMESPACE);
    let ingresses = Api::<PartialObjectMeta<Ingress>>::all(client.clone());
    let rounds = async {
        loop {
            match Box::pin(round(&client)).await {
                // Without settings, only their creation ends the wait.
                Ok(false) => changed.notified().await,
                outcome => {
                    if let Err(error) = outcome {
                        tracing::warn!(
                            error = chain(&error),
                            "failed to check the certificates of Ingresses; retrying"
                        );
                    }
                    drop(tokio::time::timeout(INTERVAL, changed.notified()).await);
                }
            }
        }
    };
    tokio::select! {
        () = list_watch(secrets, &format!("metadata.name={SETTINGS}"), |_| changed.notify_one()) => {}
        () = list_watch(ingresses, "", |_| changed.notify_one()) => {}
        () = rounds => {}
    }
}

/// Returns whether there are settings.
async fn round(client: &kube::Client) -> Result<bool, AcmeError> {
    let Some(secret) = Api::<Secret>::namespaced(client.clone(), NAMESPACE).get_opt(SETTINGS).await? else {
        forget_errors(client, |_| true).await?;
        return Ok(false);
    };
    // A variable without a value leaves an empty string, and a file ends with a newline.
    let text = |value: ByteString| String::from_utf8_lossy(&value.0).trim().to_owned();
    let values = secret.data.into_iter().flatten().map(|(key, value)| (key, text(value)));
    let values: Values = values.filter(|(_, value)| !value.is_empty()).collect();

    let ingresses = Api::<Ingress>::all(client.clone()).list(&ListParams::default()).await?;
    let all = decide::wanted(&ingresses.items);
    for (key, wanted) in &all {
        if let Err(error) = Box::pin(keep_current(client, &values, key, wanted)).await {
            tracing::warn!(secret = %key, error = chain(&error), "failed to update a certificate's Secret; retrying");
        }
    }
    forget_errors(client, |key| !all.contains_key(key)).await?;
    Ok(true)
}

/// Takes the failures of the certificates that nobody asks for any more off the list of problems.
async fn forget_errors(
    client: &kube::Client,
    is_unwanted: impl Fn(&ObjectKey) -> bool,
) -> Result<(), AcmeError> {
    let selector = ListParams::default().fields(TLS_SECRETS);
    let patch = Patch::Merge(json!({"metadata": {"annotations": {ACME_ERROR: null}}}));
    for secret in Api::<Secret>::all(client.clone()).list_metadata(&selector).await? {
        let key = ObjectKey::new(secret.namespace().unwrap_or_default(), secret.name_any());
        if secret.annotations().contains_key(ACME_ERROR) && is_unwanted(&key) {
            let secrets = Api::<Secret>::namespaced(client.clone(), &key.namespace);
            secrets.patch_metadata(&key.name, &PatchParams::default(), &patch).await?;
        }
    }
    Ok(())
}

async fn keep_current(
    client: &kube::Client,
    values: &Values,
    key: &ObjectKey,
    wanted: &Wanted,
) -> Result<(), AcmeError> {
    let secrets = Api::<Secret>::namespaced(client.clone(), &key.namespace);
    let secret = match secrets.get_opt(&key.name).await? {
        Some(secret) => secret,
        None => secrets.create(&PostParams::default(), &empty_secret(&key.name)).await?,
    };
    let Some(state) = secret.annotations().get(STATE) else { return Ok(()) };
    let mut state: State = serde_json::from_str(state).unwrap_or_default();
    let chain_pem = secret.data.as_ref().and_then(|data| data.get("tls.crt"));
    let validity = chain_pem.and_then(|pem| sampan_pki::validity(&String::from_utf8_lossy(&pem.0)).ok());
    let issued = json!([settings::directory(values), wanted.hosts]).to_string();
    // The Secret's UID is the salt: its readers must not be able to guess the settings' passwords.
    let inputs = Digest::of(json!([secret.uid(), values, wanted.hosts]).to_string().as_bytes()).hex();
    let now = Timestamp::now();
    if state.due(validity, &issued, &inputs, now) > now {
        return Ok(());
    }

    // The attempt counts as failed until it has succeeded, so that a server which keeps restarting stays within the limits.
    let failures = if state.inputs == inputs { state.failures } else { 0 };
    state = State { inputs, attempted_at: Some(now), failures: failures.saturating_add(1), ..state };
    let parameters = PatchParams::default();
    let attempt =
        json!({"metadata": {"uid": secret.uid(), "annotations": {STATE: json!(state).to_string()}}});
    secrets.patch_metadata(&key.name, &parameters, &Patch::Merge(attempt)).await?;

    let order = async {
        let settings = Settings::parse(values)?;
        Request { client, settings: &settings, namespace: &key.namespace, wanted }.order().await
    };
    let outcome = match Box::pin(order).await {
        Ok(Issued { chain, key: private_key }) => {
            tracing::info!(secret = %key, hosts = ?wanted.hosts, "a certificate was issued by ACME");
            let annotations =
                json!({STATE: json!(State { issued, failures: 0, ..state }).to_string(), ACME_ERROR: null});
            let data =
                json!({"tls.crt": ByteString(chain.into()), "tls.key": ByteString(private_key.into())});
            json!({"metadata": {"uid": secret.uid(), "annotations": annotations}, "data": data})
        }
        Err(error) => {
            let message: String = chain(&error).chars().take(MAX_MESSAGE).collect();
            tracing::warn!(secret = %key, error = message, "failed to get a certificate by ACME");
            json!({"metadata": {"uid": secret.uid(), "annotations": {ACME_ERROR: message}}})
        }
    };
    secrets.patch_metadata(&key.name, &parameters, &Patch::Merge(outcome)).await?;
    Ok(())
}

/// A Secret that holds the state until there is a certificate.
fn empty_secret(name: &str) -> Secret {
    let mut secret = Secret {
        type_: Some("kubernetes.io/tls".to_owned()),
        data: Some(["tls.crt", "tls.key"].map(|key| (key.to_owned(), ByteString::default())).into()),
        ..Secret::default()
    };
    secret.metadata.name = Some(name.to_owned());
    secret.annotations_mut().insert(STATE.to_owned(), "{}".to_owned());
    secret
}
