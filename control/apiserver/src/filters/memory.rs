//! Leases what a request will need, before its body is decoded or its object is read. Lists and OpenAPI documents add
//! their own leases, as only they know their sizes.

use sampan_api::codec::footprint::Footprint;
use sampan_api::status::Status;

use crate::call::Call;
use crate::memory::{Urgency, cost};
use crate::request::decode;
use crate::stored::relative_key;

/// Waits for the leases of a request whose body has been read, or refuses it.
pub(super) async fn lease(call: &Call) -> Result<(), Status> {
    let info = &call.info;
    if info.is_long_running(&call.query) {
        let bytes = cost::stream(&info.subresource) + call.body.len() as u64;
        return call.account.become_stream(&call.user.name, bytes).await;
    }
    let current = current(call).unwrap_or_default();
    let body = cost::of_body(&decode::media_type(call.content_type()), &call.body, current);
    let bytes = match info.verb.as_str() {
        "get" | "list" => cost::read(current) + 2 * call.body.len() as u64,
        _ => cost::write(body, current).saturating_add(cost::managed_fields(&info.resource, body)),
    };
    // The options of a deletion are small; a body that is not gets no privilege.
    let is_essential = info.verb == "delete" && body.tree() < 16 << 10;
    call.account.work(bytes, if is_essential { Urgency::Essential } else { Urgency::Ordinary }).await
}

/// The footprint of the object that the request names, if it exists.
fn current(call: &Call) -> Option<Footprint> {
    let info = Some(&call.info).filter(|info| info.is_resource && !info.name.is_empty())?;
    let resource = call.catalog.scheme.by_gvr(&info.group, &info.version, &info.resource)?;
    let key = relative_key(call.namespace(resource), &info.name);
    let object = call.catalog.registry(resource)?.cacher().get(&key)?;
    Some(cost::of_object(&object))
}
