//! `list`: many objects.

use std::sync::Arc;

use futures::{StreamExt, stream};
use http::{Response, StatusCode};
use sampan_api::selector::fields::FieldSelector;
use sampan_api::status::Status;

use super::site::NodeRead;
use crate::body::Body;
use crate::cacher::{Listing, Object, Page, Selection};
use crate::call::{Call, Target};
use crate::conversion;
use crate::delegations;
use crate::memory::{Reader, Urgency, cost};
use crate::registry::{Consistency, ListRequest};
use crate::request::ContinueToken;
use crate::request::negotiate::Form;
use crate::request::options::ListOptions;
use crate::respond::{self, ListWriter, Renderer};
use crate::views::{self, Abridger, View};

/// Answers the selected objects, or the part of them that the limit allows.
pub(super) async fn list(call: &Arc<Call>, target: Target<'_>) -> Result<Response<Body>, Status> {
    let renderer = call.renderer(target)?;
    let options = ListOptions::parse(&call.query)?;
    let mut request = options.list_request(selection(call, target, &options)?, call.now)?;
    let copies = lease_copies(call, target, &request).await?;
    let mut listing = read(call, target, &mut request).await.map_err(|status| match request.from.take() {
        Some(from) if status.reason == "Expired" => ContinueToken::expired(from, call.now),
        _ => status,
    })?;
    // `lease_copies` has paid for the conversion, unless the request had to overdraw the budget.
    let leased = call.account.granted();
    listing.objects =
        target.registry.selected(target.resource, &request.selection, listing.objects, leased).await?;
    if let Some(Reader(reader)) = &call.account.reader {
        reader.work(trees(&listing.objects), Urgency::Ordinary).await?;
    }
    let mut writer = ListWriter::new(&renderer, listing);
    if renderer.output.form == Form::Plain && target.resource.custom.is_none() {
        let content_type = call.headers.get(http::header::CONTENT_TYPE);
        let digests: &[u8] =
            if content_type.is_some_and(|named| named == views::HELD) { &call.body } else { &[] };
        writer.abridger = Abridger::new(request.selection.view.clone(), digests);
    }
    let bytes = copies + writer.cost(&renderer) + 2 * call.body.len() as u64;
    call.account.work(bytes, Urgency::Ordinary).await?;
    respond(call, target, &renderer, writer, bytes).await
}

/// Lists the objects; for a node, as its site sees them.
async fn read(call: &Call, target: Target<'_>, request: &mut ListRequest) -> Result<Listing, Status> {
    loop {
        let Some(read) = NodeRead::of(call, target).await? else {
            return target.registry.list(request).await;
        };
        if let Consistency::Exact(revision) = request.consistency {
            read.check_revision(revision)?;
        }
        request.selection.site = read.filter();
        let mut listing = target.registry.list(request).await?;
        if !read.is_current() {
            continue;
        }
        if let Some(site) = &request.selection.site {
            let shown =
                listing.objects.iter().filter_map(|object| site.show(target.registry.strategy(), object));
            listing.objects = shown.collect();
        }
        return Ok(listing);
    }
}

/// Leases the memory of a list whose objects are not those of the cache, because they come from an older revision or
/// through a webhook. Returns the bytes that they take once they are read.
async fn lease_copies(call: &Call, target: Target<'_>, request: &ListRequest) -> Result<u64, Status> {
    let cacher = target.registry.cacher();
    let is_past = matches!(request.consistency, Consistency::Exact(revision)
        if request.from.is_none() || cacher.changed() > revision);
    if !is_past && !target.registry.converts() {
        return Ok(0);
    }
    // The objects of today stand for those of then.
    let objects =
        cacher.list(&request.selection, Page { limit: request.limit, from: request.from.as_deref() }).objects;
    let text: u64 = objects.iter().map(|object| object.size() as u64).sum();
    let work = if target.registry.converts() { 3 * trees(&objects) } else { 2 * text };
    call.account.work(work, Urgency::Ordinary).await?;
    Ok(text)
}

/// The memory that decoding all of these objects takes.
fn trees(objects: &[Arc<Object>]) -> u64 {
    objects.iter().map(|object| cost::read(cost::of_object(object))).sum()
}

/// The response with a list, which needs `bytes` until it has been sent.
pub(super) async fn respond(
    call: &Arc<Call>,
    target: Target<'_>,
    renderer: &Renderer<'_>,
    mut writer: ListWriter,
    bytes: u64,
) -> Result<Response<Body>, Status> {
    let first = writer.next(renderer).await?.unwrap_or_default();
    let body = if writer.is_done() {
        first.into()
    } else {
        call.account.retain(bytes);
        call.state.memory.close_abandoned();
        streamed(call, target, first, writer)
    };
    Ok(respond::bytes(StatusCode::OK, renderer.output.content_type(), "").map(|_| body))
}

/// A body whose chunks after the first are written as the client reads them. It breaks off if an object cannot be read.
fn streamed(call: &Arc<Call>, target: Target<'_>, first: Vec<u8>, writer: ListWriter) -> Body {
    let state = (Arc::clone(call), Arc::clone(target.resource), writer);
    let rest = stream::try_unfold(state, |(call, resource, mut writer)| async move {
        tokio::task::yield_now().await;
        let registry = call.catalog.registry(&resource).ok_or_else(Status::no_such_resource)?;
        let chunk = writer.next(&call.renderer(Target { resource: &resource, registry })?).await?;
        Ok::<_, Status>(chunk.map(|chunk| (chunk, (call, resource, writer))))
    });
    Body::from_stream(stream::iter([Ok(first)]).chain(rest))
}

/// Which objects a list, watch or deletion is about; refuses field labels that the kind has not.
pub(super) fn selection(call: &Call, target: Target<'_>, options: &ListOptions) -> Result<Selection, Status> {
    let mut fields = conversion::selector_to_stored(target.resource, options.fields.clone());
    // `/watch/…/NAME` names its object in the path, and was authorized for that object alone.
    let name = call.info.name.as_str();
    if !name.is_empty() && fields.exact("metadata.name") != Some(name) {
        if !fields.is_everything() {
            return Err(Status::bad_request("fieldSelector metadata.name doesn't match requested name"));
        }
        fields = FieldSelector::equals("metadata.name", name);
    }
    let cached = target.registry.strategy().field_labels();
    let known = target.resource.custom.as_ref().map_or(cached, |custom| custom.selectable);
    let labels = fields.requirements().iter().map(|requirement| requirement.field.as_str());
    let mut own = labels.filter(|label| !matches!(*label, "metadata.name" | "metadata.namespace"));
    if let Some(label) = own.clone().find(|label| !known.contains(label)) {
        return Err(Status::bad_request(format!("field label not supported: {label}")));
    }
    let after_conversion = own.any(|label| target.registry.converts() || !cached.contains(&label));
    let labels = match call.user.node_name() {
        Some(node) if delegations::is_resource(&target.resource.group, &target.resource.plural) => {
            delegations::selector(node)
        }
        _ => options.labels.clone(),
    };
    Ok(Selection {
        namespace: call.namespace(target.resource).to_owned(),
        labels,
        converted_fields: if after_conversion {
            std::mem::take(&mut fields)
        } else {
            FieldSelector::everything()
        },
        fields,
        view: View::parse(&call.query, target.resource)?,
        site: None,
    })
}
