//! Services.

mod addresses;
mod allocation;
mod columns;
pub(super) mod defaults;
mod families;
mod prepare;
mod spec;
mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use sampan_api::names;
use serde_json::{Value, json};

use crate::parts::restore_parts;
use crate::service_range::ServiceRanges;
use crate::strategy::claims::{Allocator, Claim, RangeFull};
use crate::strategy::{Column, Context, Part, Strategy};
use crate::validation::checks::ratcheted;
use crate::validation::view::{list, member, set, text};

const EXTERNAL_IPS_DEPRECATED: &str =
    "spec.externalIPs is deprecated and may no longer be implemented in some clusters";

/// The strategy of services.
pub(super) struct Services {
    /// The ranges from which services get their addresses.
    pub(super) ranges: ServiceRanges,
}

impl Strategy for Services {
    fn allow_create_on_update(&self) -> bool {
        true
    }

    /// A service's name is a host name.
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::is_dns1123_label(name)
    }

    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        set(object, &["status"], json!({"loadBalancer": {}}));
        if let Some(spec) = object.get_mut("spec") {
            prepare::create(spec);
            families::complete(spec, &Value::Null, &self.ranges.families());
        }
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        let mut out = validation::spec(object);
        out.extend(families::check(member(object, "spec"), &self.ranges.families()));
        if out.is_empty() {
            out.extend(allocation::outside(object, None, &self.ranges.all()));
        }
        out
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        let spec = member(object, "spec");
        let mut out = Vec::new();
        if !list(spec, "externalIPs").is_empty() {
            out.push(EXTERNAL_IPS_DEPRECATED.to_owned());
        }
        if text(spec, "type") == "LoadBalancer" && !text(spec, "loadBalancerIP").is_empty() {
            let text =
                "spec.loadBalancerIP: has an effect only if it is in the servers' --load-balancer-range";
            out.push(text.to_owned());
        }
        out
    }

    fn warnings_on_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<String> {
        let known = self.warnings(cx, old);
        self.warnings(cx, object).into_iter().filter(|warning| !known.contains(warning)).collect()
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        restore_parts(cx.part, object, old);
        if cx.part == Part::Status {
            return;
        }
        if let Some(spec) = object.get_mut("spec") {
            prepare::update(spec, member(old, "spec"));
            families::complete(spec, member(old, "spec"), &self.ranges.families());
        }
        // A service that is no longer of type `LoadBalancer` has no load balancer status.
        if text(member(object, "spec"), "type") != "LoadBalancer" {
            set(object, &["status", "loadBalancer"], json!({}));
        }
    }

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status {
            return validation::status(object);
        }
        let mut out = validation::change(object, old);
        out.extend(ratcheted(validation::spec, object, old));
        out.extend(families::check(member(object, "spec"), &self.ranges.families()));
        if out.is_empty() {
            out.extend(allocation::outside(object, Some(old), &self.ranges.all()));
        }
        out
    }

    fn claims(&self, object: &Value) -> Vec<Claim> {
        allocation::claims(object)
    }

    fn allocate(
        &self,
        object: &mut Value,
        _old: Option<&Value>,
        allocator: &mut Allocator,
    ) -> Result<(), RangeFull> {
        match object.get_mut("spec") {
            Some(spec) => allocation::allocate(spec, &self.ranges.all(), allocator),
            None => Ok(()),
        }
    }

    fn field_labels(&self) -> &'static [&'static str] {
        &["spec.clusterIP", "spec.type"]
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}

/// A new service as it comes to be checked.
#[cfg(test)]
pub(super) fn prepared(object: &mut Value) {
    prepare::create(&mut object["spec"]);
    families::complete(&mut object["spec"], &Value::Null, &["IPv4"]);
}
