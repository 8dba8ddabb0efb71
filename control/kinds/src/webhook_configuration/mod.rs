//! Configurations of admission webhooks: programs that change or refuse objects on their way into the store. The
//! admission step `webhooks` calls them.

mod validation;

use jiff::Timestamp;
use sampan_api::defaults::fill::{self, Object};
use sampan_api::field::FieldError;
use serde_json::{Value, json};

use crate::old::Version;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::strategy::{Column, Context, Strategy};
use crate::validation::view::member;

const COLUMNS: &[Column] = &[
    NAME,
    Column {
        kind: "integer",
        ..column("Webhooks", "Webhooks indicates the number of webhooks registered in this configuration")
    },
    AGE,
];

/// Sets the defaults.
pub(super) fn complete(version: Version, kind: &str, object: &mut Object) {
    for webhook in fill::each(object, "webhooks") {
        if version == Version::AdmissionBeta1 {
            fill::absent(webhook, "failurePolicy", "Ignore");
            fill::absent(webhook, "matchPolicy", "Exact");
            fill::absent(webhook, "timeoutSeconds", 30);
            fill::absent(webhook, "sideEffects", "Unknown");
            fill::absent(webhook, "admissionReviewVersions", json!(["v1beta1"]));
        }
        fill::absent(webhook, "failurePolicy", "Fail");
        fill::absent(webhook, "matchPolicy", "Equivalent");
        fill::absent(webhook, "namespaceSelector", json!({}));
        fill::absent(webhook, "objectSelector", json!({}));
        fill::absent(webhook, "timeoutSeconds", 10);
        if kind == "MutatingWebhookConfiguration" {
            fill::absent(webhook, "reinvocationPolicy", "Never");
        }
        for rule in fill::each(webhook, "rules") {
            fill::absent(rule, "scope", "*");
        }
        let service = fill::child(webhook, "clientConfig").and_then(|client| fill::child(client, "service"));
        if let Some(service) = service {
            fill::absent(service, "port", 443);
        }
    }
}

/// The strategy of both kinds of configurations.
pub(super) struct WebhookConfigurations;

impl Strategy for WebhookConfigurations {
    fn has_generation(&self) -> bool {
        true
    }

    fn generation_changed(&self, object: &Value, old: &Value) -> bool {
        object.get("webhooks") != old.get("webhooks")
    }

    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::validate(object, Version::of(&cx.requested))
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        // What was created as a beta can be updated through any version.
        let was_beta = !validation::validate(old, Version::Stable).is_empty();
        validation::validate(
            object,
            if was_beta { Version::AdmissionBeta1 } else { Version::of(&cx.requested) },
        )
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let count = member(object, "webhooks").as_array().map_or(0, Vec::len);
        vec![name(object), count.into(), age(object, now)]
    }
}
