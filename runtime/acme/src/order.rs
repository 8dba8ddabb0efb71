//! Orders one certificate from the authority.

use std::collections::BTreeMap;
use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, Order, OrderStatus,
    RetryPolicy,
};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use kube::api::{Api, ObjectMeta, Patch, PatchParams, PostParams};
use sampan_images::Digest;
use sampan_ingress::ACME_THUMBPRINT;
use sampan_util::error::chain;
use serde_json::json;

use crate::decide::Wanted;
use crate::dns::{Change, Txt};
use crate::error::AcmeError;
use crate::http::Http;
use crate::settings::Settings;

pub(crate) const NAMESPACE: &str = "kube-system";
/// The key of an account's Secret.
const CREDENTIALS: &str = "credentials.json";
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_mins(3));
/// How long nodes may take to see an Ingress's annotation.
const ROUTING_DELAY: Duration = Duration::from_secs(3);

/// A certificate with its chain, and its key, in PEM.
pub(crate) struct Issued {
    pub(crate) chain: String,
    pub(crate) key: String,
}

pub(crate) struct Request<'a> {
    pub(crate) client: &'a kube::Client,
    pub(crate) settings: &'a Settings,
    /// The namespace of the Ingresses.
    pub(crate) namespace: &'a str,
    pub(crate) wanted: &'a Wanted,
}

impl Request<'_> {
    pub(crate) async fn order(&self) -> Result<Issued, AcmeError> {
        let http = Http::new(self.settings)?;
        let account = self.account(&http).await?;
        let hosts: Vec<_> = self.wanted.hosts.iter().cloned().map(Identifier::Dns).collect();
        let mut order = account.new_order(&NewOrder::new(&hosts)).await?;

        let mut published = Vec::new();
        let proven = self.prove(&http, &account, &mut order, &mut published).await;
        if let Err(error) = self.withdraw(&http, &published).await {
            tracing::warn!(error = chain(&error), "failed to withdraw the response to an ACME challenge");
        }
        proven?;
        let key = order.finalize().await?;
        Ok(Issued { chain: order.poll_certificate(&POLLING).await?, key })
    }

    /// The cluster's account at the authority, which is created with the first order.
    async fn account(&self, http: &Http) -> Result<Account, AcmeError> {
        let directory = &self.settings.directory;
        let name = format!("acme-account-{:.12}", Digest::of(directory.as_bytes()).hex());
        let secrets = Api::<Secret>::namespaced(self.client.clone(), NAMESPACE);
        let builder = Account::builder_with_http(Box::new(http.clone()));
        if let Some(secret) = secrets.get_opt(&name).await? {
            let stored = secret.data.unwrap_or_default().remove(CREDENTIALS).unwrap_or_default();
            let credentials = serde_json::from_slice(&stored.0).map_err(instant_acme::Error::from)?;
            return Ok(builder.from_credentials(credentials).await?);
        }

        let contact = self.settings.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact = Vec::from_iter(contact.as_deref());
        let new =
            NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&new, directory.clone(), None).await?;
        let secret = Secret {
            metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
            string_data: Some(BTreeMap::from([(CREDENTIALS.to_owned(), json!(credentials).to_string())])),
            ..Secret::default()
        };
        secrets.create(&PostParams::default(), &secret).await?;
        Ok(account)
    }

    /// Responds to the challenges, and waits for the verdict. `published` gets the DNS records, also if it fails.
    async fn prove(
        &self,
        http: &Http,
        account: &Account,
        order: &mut Order,
        published: &mut Vec<Txt>,
    ) -> Result<(), AcmeError> {
        let (kind, name) = match self.settings.dns {
            Some(_) => (ChallengeType::Dns01, "DNS"),
            None => (ChallengeType::Http01, "HTTP"),
        };
        let mut is_pending = false;
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            is_pending = true;
            let host = authorization.identifier().to_string();
            let fqdn = format!("_acme-challenge.{}.", host.trim_start_matches("*."));
            let challenge = authorization
                .challenge(kind.clone())
                .ok_or(AcmeError::NoChallenge { host, challenge: name })?;
            if let Some(provider) = &self.settings.dns {
                let record = Txt { fqdn, value: challenge.key_authorization().dns_value() };
                provider.change(http, Change::Publish, &record).await?;
                published.push(record);
            }
        }
        if is_pending && self.settings.dns.is_some() {
            tokio::time::sleep(self.settings.propagation).await;
        } else if is_pending {
            self.annotate(Some(account.key_thumbprint())).await?;
            tokio::time::sleep(ROUTING_DELAY).await;
        }

        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status == AuthorizationStatus::Pending
                && let Some(mut challenge) = authorization.challenge(kind.clone())
            {
                challenge.set_ready().await?;
            }
        }
        match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => Ok(()),
            // Only a challenge's own error says what the authority has found.
            Ok(_) => Err(refusal(order).await.unwrap_or(instant_acme::Error::Str("a valid order").into())),
            Err(error) => Err(refusal(order).await.unwrap_or(error.into())),
        }
    }

    async fn withdraw(&self, http: &Http, published: &[Txt]) -> Result<(), AcmeError> {
        let Some(provider) = &self.settings.dns else { return self.annotate(None).await };
        for record in published {
            provider.change(http, Change::Withdraw, record).await?;
        }
        Ok(())
    }

    /// Makes all nodes respond to the HTTP challenges for the Ingresses' hosts, or ends that.
    async fn annotate(&self, thumbprint: Option<&str>) -> Result<(), AcmeError> {
        let ingresses = Api::<Ingress>::namespaced(self.client.clone(), self.namespace);
        let patch = Patch::Merge(json!({"metadata": {"annotations": {ACME_THUMBPRINT: thumbprint}}}));
        for name in &self.wanted.ingresses {
            ingresses.patch_metadata(name, &PatchParams::default(), &patch).await?;
        }
        Ok(())
    }
}

/// Why the first of an order's challenges has failed, if one has.
async fn refusal(order: &mut Order) -> Option<AcmeError> {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let state = authorization.refresh().await.ok()?;
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            let why = problem.detail.clone().unwrap_or_else(|| problem.to_string());
            return Some(AcmeError::Refused { host: state.identifier().to_string(), why });
        }
    }
    None
}
