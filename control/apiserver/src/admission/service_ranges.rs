//! An admission plugin for the address ranges of services. It reads the `ServiceCIDR` objects before a service gets
//! its address, and refuses to delete a `ServiceCIDR` or `IPAddress` that a service still uses.

use std::net::IpAddr;

use async_trait::async_trait;
use sampan_api::meta::ObjectMeta;
use sampan_api::status::Status;
use serde_json::Value;

use super::{Operation, Plugin, Review};
use crate::objects::ObjectReader;
use sampan_kinds::service_range::{STORAGE_PREFIX, ServiceRanges, holds, ranges};
use sampan_kinds::validation::view::{member, text, texts};

const GROUP: &str = "networking.k8s.io";

pub(super) struct UsedRanges {
    objects: ObjectReader,
    ranges: ServiceRanges,
}

impl UsedRanges {
    pub(super) fn new(objects: ObjectReader, ranges: ServiceRanges) -> Self {
        Self { objects, ranges }
    }

    /// A service whose address is in this range and in no other one.
    fn needs(&self, range: &Value) -> Option<String> {
        let others: Vec<_> = self
            .objects
            .in_namespace(STORAGE_PREFIX, "")
            .iter()
            .filter(|other| ObjectMeta::of(other).name() != ObjectMeta::of(range).name())
            .flat_map(ranges)
            .collect();
        let lost = |address: &str| {
            let Ok(address) = address.parse::<IpAddr>() else { return false };
            ranges(range).iter().any(|range| holds(*range, address))
                && !others.iter().any(|range| holds(*range, address))
        };
        let services = self.objects.in_namespace("core/services", "");
        let user = services
            .iter()
            .find(|service| texts(member(service, "spec"), "clusterIPs").any(lost))
            .map(ObjectMeta::of)?;
        Some(format!("{}/{}", user.namespace(), user.name()))
    }

    /// The service that uses an `IPAddress` object's address.
    async fn holder(&self, address: &Value) -> Result<Option<String>, Status> {
        let of = member(member(address, "spec"), "parentRef");
        if !text(of, "group").is_empty() || text(of, "resource") != "services" {
            return Ok(None);
        }
        let (namespace, name) = (text(of, "namespace"), text(of, "name"));
        let service = self.objects.core("services", namespace, name).await?.unwrap_or_default();
        let own = ObjectMeta::of(address).name();
        let has = texts(member(&service, "spec"), "clusterIPs").any(|address| address == own);
        Ok(has.then(|| format!("{namespace}/{name}")))
    }
}

#[async_trait]
impl Plugin for UsedRanges {
    async fn admit(&self, review: &Review<'_>, _object: &mut Value) -> Result<(), Status> {
        if review.is_core("services") && review.operation != Operation::Delete {
            self.ranges.update(&self.objects.in_namespace(STORAGE_PREFIX, ""));
        }
        Ok(())
    }

    async fn validate(&self, review: &Review<'_>, _object: Option<&Value>) -> Result<(), Status> {
        let Some(old) = review.old.filter(|_| review.operation == Operation::Delete) else { return Ok(()) };
        let user = match (review.resource.group.as_str(), review.resource.plural.as_str()) {
            (GROUP, "servicecidrs") => self.needs(old),
            (GROUP, "ipaddresses") => self.holder(old).await?,
            _ => None,
        };
        match user {
            Some(service) => Err(review.forbid(&format!("it is in use by service {service}"))),
            None => Ok(()),
        }
    }
}
