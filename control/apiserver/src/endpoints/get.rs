//! `get`: one object.

use http::{Response, StatusCode};
use sampan_api::status::Status;
use serde_json::Value;

use super::site::NodeRead;
use crate::body::Body;
use crate::cacher::TypeMeta;
use crate::cacher::sites::SiteFilter;
use crate::call::{Call, Target};
use crate::stored::relative_key;

/// Answers one object: from the store, or from the cache where the client is content with a
/// revision that the cache has reached.
pub(super) async fn get(call: &Call, target: Target<'_>) -> Result<Response<Body>, Status> {
    let renderer = call.renderer(target)?;
    let (namespace, name) = (call.namespace(target.resource), &call.info.name);
    if let Some(site) = NodeRead::of(call, target).await?.and_then(|read| read.filter()) {
        return Ok(renderer.object(StatusCode::OK, at_site(call, target, site).await?));
    }
    if let Some(version) = call.query.get("resourceVersion").filter(|_| !target.registry.converts()) {
        let revision: u64 = version.parse().map_err(|_| {
            Status::bad_request(format!("invalid resource version {version:?}: it must be a number"))
        })?;
        call.state.caches.wait_for(revision).await?;
        if let Some(object) = target.registry.cacher().get(&relative_key(namespace, name)) {
            let object = target.registry.load(&object).await?;
            let api_version = target.registry.resource().api_version();
            let of = TypeMeta { api_version: &api_version, kind: &target.resource.kind };
            return Ok(renderer.object(StatusCode::OK, object.to_value(Some(of), object.revision())));
        }
    }
    let found = target.registry.get(target.resource, namespace, name).await?;
    Ok(renderer.object(StatusCode::OK, found.value))
}

/// The newest state of an object as a site sees it. One that it does not see is not found.
async fn at_site(call: &Call, target: Target<'_>, site: SiteFilter) -> Result<Value, Status> {
    call.state.caches.wait_current().await?;
    let found = target.registry.cacher().get(&relative_key(call.namespace(target.resource), &call.info.name));
    let site = NodeRead::of(call, target).await?.and_then(|read| read.filter()).unwrap_or(site);
    let shown = found.and_then(|object| site.show(target.registry.strategy(), &object));
    let shown = shown.ok_or_else(|| Status::not_found(target.resource, &call.info.name))?;
    let api_version = target.registry.resource().api_version();
    let of = TypeMeta { api_version: &api_version, kind: &target.resource.kind };
    Ok(shown.to_value(Some(of), shown.revision()))
}
