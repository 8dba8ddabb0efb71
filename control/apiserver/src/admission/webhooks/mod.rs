//! Admission webhooks: programs that are called for writes, as `MutatingWebhookConfiguration` and
//! `ValidatingWebhookConfiguration` say.
//!
//! Mutating webhooks are called one after another, in the order of their configurations' names, after
//! the plugins; validating ones are called all at once.

mod exchange;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use sampan_api::cause::Cause;
use sampan_api::patch;
use sampan_api::scheme::Resource;
use sampan_api::status::Status;
use sampan_cel::Budget;
use sampan_util::error::chain;
use sampan_util::recorded::{self, LATENCIES};
use serde_json::Value;

use super::change::{ChangeError, MutationPass, apply_change, versioned_object};
use super::expressions::{Activation, ExpressionError, MatchConditions, with_authorizer};
use super::parsed::ParsedCache;
use super::request::request;
use super::{Review, matching};
use crate::auth::Authorizer;
use crate::objects::ObjectReader;
use crate::webhook::{CallError, WebhookClient};
use exchange::AdmissionResponse;
use sampan_kinds::validation::view::{int, list, text};

const GROUP: &str = "admissionregistration.k8s.io";
const MUTATING: &str = "admissionregistration.k8s.io/mutatingwebhookconfigurations";
const VALIDATING: &str = "admissionregistration.k8s.io/validatingwebhookconfigurations";

/// How long a webhook may take where its configuration does not say, in seconds.
const TIMEOUT: i64 = 10;

/// Asks the webhooks.
pub(super) struct Webhooks {
    objects: ObjectReader,
    client: WebhookClient,
    authorizer: Arc<dyn Authorizer>,
    mutating: ParsedCache<Value>,
    validating: ParsedCache<Value>,
}

/// A failure to which the `failurePolicy` of a webhook applies.
#[derive(Debug, thiserror::Error)]
enum WebhookError {
    #[error(transparent)]
    MatchConditions(#[from] ExpressionError),
    #[error("failed to call webhook")]
    Call(#[from] CallError),
    #[error(transparent)]
    Response(#[from] exchange::ResponseError),
}

/// One webhook that is to be asked about a write.
pub(super) struct MatchedWebhook {
    /// Its configuration, and its index there.
    configuration: Arc<Value>,
    index: usize,
    /// The version in which it wants the object.
    resource: Arc<Resource>,
}

impl MatchedWebhook {
    fn webhook(&self) -> &Value {
        list(&self.configuration, "webhooks").get(self.index).unwrap_or(&Value::Null)
    }

    /// Counts a call in the metrics.
    fn record(&self, review: &Review<'_>, answer: &Result<AdmissionResponse, WebhookError>, took: Duration) {
        let webhook = self.webhook();
        let rejected = match answer {
            Ok(answer) => answer.refusal.is_some(),
            Err(_) => text(webhook, "failurePolicy") != "Ignore",
        };
        let labels = [
            ("name", text(webhook, "name")),
            ("operation", review.operation.as_str()),
            ("rejected", if rejected { "true" } else { "false" }),
            // Only mutating webhooks have this field.
            ("type", if webhook.get("reinvocationPolicy").is_some() { "admit" } else { "validating" }),
        ];
        recorded::observe("apiserver_admission_webhook_admission_duration_seconds", LATENCIES, &labels, took);
        crate::metrics::exclude_from_sli(took);
    }
}

impl Webhooks {
    pub(super) fn new(objects: ObjectReader, client: WebhookClient, authorizer: Arc<dyn Authorizer>) -> Self {
        let known = |storage_prefix| ParsedCache::new(storage_prefix, |configuration| configuration);
        Self { objects, client, authorizer, mutating: known(MUTATING), validating: known(VALIDATING) }
    }

    /// Lets webhooks change an object.
    pub(super) async fn mutate(
        &self,
        review: &Review<'_>,
        object: &mut Value,
    ) -> Result<MutationPass<MatchedWebhook>, Status> {
        let mut done = MutationPass::default();
        for configuration in self.configurations(&self.mutating, review) {
            for index in 0..list(&configuration, "webhooks").len() {
                // Earlier changes may decide whether this webhook is called.
                if let Some(matched) = self.match_webhook(&configuration, index, review, Some(object)).await?
                {
                    self.mutate_by(matched, review, object, &mut done).await?;
                }
            }
        }
        Ok(done)
    }

    /// Calls those webhooks again that want to see later changes. Only once, so that they cannot go on
    /// changing the object for ever.
    pub(super) async fn mutate_again(
        &self,
        outdated: MutationPass<MatchedWebhook>,
        review: &Review<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        let mut done = MutationPass::default();
        for matched in outdated.outdated() {
            self.mutate_by(matched, review, object, &mut done).await?;
        }
        Ok(())
    }

    async fn mutate_by(
        &self,
        matched: MatchedWebhook,
        review: &Review<'_>,
        object: &mut Value,
        done: &mut MutationPass<MatchedWebhook>,
    ) -> Result<(), Status> {
        let answer = self.call(&matched, review, Some(object)).await?;
        if let Some(operations) = answer.and_then(|answer| answer.patch) {
            let changed = apply_change(review, &matched.resource, object, |object, _| {
                patch::json_patch(object, &operations).map_err(ChangeError::WebhookPatch)
            });
            let changed = changed.map_err(|error| {
                let (name, why) = (text(matched.webhook(), "name"), chain(&error));
                Status::internal(format!(
                    "admission webhook {name:?} returned a patch that cannot be applied: {why}"
                ))
            })?;
            if changed != *object {
                *object = changed;
                done.change();
            }
        }
        if text(matched.webhook(), "reinvocationPolicy") == "IfNeeded" {
            done.record_reinvocable(matched);
        }
        Ok(())
    }

    /// Lets webhooks refuse an object as it will be stored; a deletion has none.
    pub(super) async fn validate(&self, review: &Review<'_>, object: Option<&Value>) -> Result<(), Status> {
        self.call_all(&self.validating, review, object).await
    }

    /// Lets mutating webhooks refuse a deletion, which has no object for them to change.
    pub(super) async fn before_deletion(&self, review: &Review<'_>) -> Result<(), Status> {
        self.call_all(&self.mutating, review, None).await
    }

    async fn call_all(
        &self,
        of: &ParsedCache<Value>,
        review: &Review<'_>,
        object: Option<&Value>,
    ) -> Result<(), Status> {
        let mut all = Vec::new();
        for configuration in self.configurations(of, review) {
            for index in 0..list(&configuration, "webhooks").len() {
                all.extend(self.match_webhook(&configuration, index, review, object).await?);
            }
        }
        try_join_all(all.iter().map(|matched| self.call(matched, review, object))).await.map(drop)
    }

    /// The configurations of a kind, by name. No webhook is asked about configurations themselves: one that cannot be
    /// reached could never be removed.
    fn configurations(&self, of: &ParsedCache<Value>, review: &Review<'_>) -> Vec<Arc<Value>> {
        if review.resource.group == GROUP { Vec::new() } else { of.all(&self.objects) }
    }

    /// Whether one of a configuration's webhooks is to be called.
    async fn match_webhook(
        &self,
        configuration: &Arc<Value>,
        index: usize,
        review: &Review<'_>,
        object: Option<&Value>,
    ) -> Result<Option<MatchedWebhook>, Status> {
        let Some(webhook) = list(configuration, "webhooks").get(index) else { return Ok(None) };
        let (rules, policy) = (list(webhook, "rules"), text(webhook, "matchPolicy"));
        let Some(resource) = matching::version(rules, policy, review, &self.objects.scheme()) else {
            return Ok(None);
        };
        let selected = matching::selects(webhook, review, object, &self.objects).await?;
        Ok(selected.then(|| MatchedWebhook { configuration: Arc::clone(configuration), index, resource }))
    }

    /// Calls one webhook. `None` where it failed and its configuration ignores failures.
    async fn call(
        &self,
        matched: &MatchedWebhook,
        review: &Review<'_>,
        object: Option<&Value>,
    ) -> Result<Option<AdmissionResponse>, Status> {
        let webhook = matched.webhook();
        let name = text(webhook, "name");
        if review.dry_run && !matches!(text(webhook, "sideEffects"), "None" | "NoneOnDryRun") {
            return Err(Status::bad_request(format!("admission webhook {name:?} does not support dry run")));
        }
        let seconds = int(webhook, "timeoutSeconds").unwrap_or(TIMEOUT);
        let timeout = Duration::from_secs(seconds.try_into().unwrap_or_default());
        let uid = uuid::Uuid::new_v4().to_string();
        let shaped = |object: &Value| versioned_object(review, &matched.resource, object);
        let (new, old) = (object.map(shaped), review.old.map(shaped));
        let request = request(&uid, review, &matched.resource, new.as_ref().or(old.as_ref()));
        let activation = Activation { object: new.as_ref(), old: old.as_ref(), ..Activation::of(&request) };
        let client = webhook.get("clientConfig").unwrap_or(&Value::Null);
        let answer = match self.conditions_match(webhook, review, activation).await {
            Ok(false) => return Ok(None),
            Ok(true) => {
                let question = exchange::review_request(webhook, request, new, old);
                let begun = Instant::now();
                let answer = match Box::pin(self.client.call(client, timeout, &question)).await {
                    Ok(answer) => {
                        exchange::parse_response(name, &question, &answer).map_err(WebhookError::Response)
                    }
                    Err(error) => Err(WebhookError::Call(error)),
                };
                matched.record(review, &answer, begun.elapsed());
                answer
            }
            Err(error) => Err(WebhookError::MatchConditions(error)),
        };
        match answer.map_err(|error| chain(&error)) {
            Ok(mut answer) => {
                for warning in std::mem::take(&mut answer.warnings) {
                    review.warnings.add(warning);
                }
                for (key, value) in std::mem::take(&mut answer.audit_annotations) {
                    review.warnings.add_audit_annotation(key, value);
                }
                answer.refusal.take().map_or(Ok(Some(answer)), Err)
            }
            Err(why) if text(webhook, "failurePolicy") == "Ignore" => {
                tracing::warn!(webhook = name, why, "failed to call admission webhook; failing open");
                review
                    .warnings
                    .add_audit_annotation(format!("failed-open.webhook.admission.k8s.io/{name}"), why);
                Ok(None)
            }
            Err(why) => {
                let message = format!("failed calling webhook {name:?}: {why}");
                Err(Status::internal(&message).with_cause(Cause::WebhookCallFailed.reason(), &message))
            }
        }
    }

    /// Whether all `matchConditions` of a webhook are true; the error says which one failed.
    async fn conditions_match(
        &self,
        webhook: &Value,
        review: &Review<'_>,
        activation: Activation<'_>,
    ) -> Result<bool, ExpressionError> {
        let conditions = MatchConditions::read(webhook)?;
        let hold = |rights: &_| conditions.evaluate(activation, rights, &mut Budget::default());
        with_authorizer(&*self.authorizer, review, hold).await?
    }
}
