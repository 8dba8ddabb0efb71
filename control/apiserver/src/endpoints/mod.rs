//! Endpoints: what the API answers to each verb. A file a verb or subresource.
//!
//! [`dispatch`] gets a request that has passed the filters, finds the resource and calls the verb.
//! Endpoints decode and encode; what objects may be and how they are kept is the registry's.

pub(crate) mod aggregated;
mod apply;
mod bind;
mod components;
mod connect;
mod create;
mod delete;
mod eviction;
mod get;
mod list;
mod log;
mod patch;
mod pod_port;
mod port_forward;
mod proxy;
mod proxy_links;
mod remote_command;
mod reviews;
mod scale;
mod site;
mod token;
mod unstored;
mod update;
mod usage;
mod watch;
mod websocket;

use std::sync::Arc;

use http::Response;
use sampan_api::scheme::{Resource, Verb};
use sampan_api::status::Status;

use crate::body::Body;
use crate::call::{Call, Target};
use sampan_kinds::strategy::Part;
use websocket::Content;

/// Serves a request for a resource.
pub(crate) async fn dispatch(call: Arc<Call>) -> Result<Response<Body>, Status> {
    let info = &call.info;
    let resource = call.catalog.scheme.by_gvr(&info.group, &info.version, &info.resource);
    let resource = resource.ok_or_else(Status::no_such_resource)?;
    // A cluster-scoped kind has no place in a namespace.
    let misplaced = !resource.namespaced && !info.namespace.is_empty() && resource.plural != "namespaces";
    if misplaced || !info.rest.is_empty() && info.subresource != "proxy" {
        return Err(Status::no_such_resource());
    }
    if let Some(warning) = sampan_kinds::old::warning(resource) {
        call.warnings.add(warning);
    }
    if call.query.get("shardSelector").is_some_and(|selector| !selector.is_empty()) {
        call.warnings
            .add("shardSelector: has no effect: the response has the objects of all shards".to_owned());
    }
    // `OPTIONS` has no verb, so only users with all verbs get here.
    let options = (info.method == http::Method::OPTIONS && info.subresource == "proxy").then_some(Verb::Get);
    let verb = Verb::parse(&info.verb).or(options).ok_or_else(Status::method_not_allowed)?;
    let collective = matches!(verb, Verb::List | Verb::Watch);
    if resource.namespaced && info.namespace.is_empty() && !collective && !reviewable(resource) {
        return Err(if info.name.is_empty() {
            Status::method_not_allowed()
        } else {
            Status::no_such_resource()
        });
    }
    if matches!(verb, Verb::Update | Verb::Patch) && info.name.is_empty() {
        return Err(Status::method_not_allowed());
    }
    if verb == Verb::Create && info.subresource.is_empty() && !info.name.is_empty() {
        return Err(Status::method_not_allowed());
    }
    if info.subresource.is_empty() {
        if !resource.serves(verb) {
            return Err(Status::method_not_allowed());
        }
    } else {
        let subresource = resource.subresource(&info.subresource).ok_or_else(Status::no_such_resource)?;
        if !subresource.verbs.contains(&verb) {
            return Err(Status::method_not_allowed());
        }
    }
    if resource.group == usage::GROUP {
        return usage::serve(&call, resource).await;
    }
    if resource.is_core("componentstatuses") {
        return components::serve(&call, resource).await;
    }
    let Some(registry) = call.catalog.registry(resource) else {
        return reviews::serve(&call, resource).await;
    };
    let target = Target { resource, registry };
    if connect::is_asked(&info.subresource) {
        connect::review(&call, target).await?;
    }
    match (verb, info.subresource.as_str()) {
        (Verb::Get, "log") => websocket::upgrade_if_requested(&call, Content::Log, log::get(&call).await?),
        (Verb::Get | Verb::Create, "portforward") => port_forward::serve(&call).await,
        (Verb::Get | Verb::Create, "exec") => remote_command::exec(&call).await,
        (Verb::Get | Verb::Create, "attach") => remote_command::attach(&call).await,
        (_, "proxy") => proxy::serve(&call).await,
        (Verb::Create, "binding") => bind::create(&call, target).await,
        (Verb::Create, "eviction") => eviction::create(&call, target).await,
        (Verb::Create, "token") => token::create(&call, target).await,
        (Verb::Get, "scale") => scale::get(&call, target).await,
        (Verb::Update, "scale") => scale::update(&call, target).await,
        (Verb::Patch, "scale") => scale::patch(&call, target).await,
        (Verb::Get, _) => get::get(&call, target).await,
        (Verb::List, _) => list::list(&call, target).await,
        (Verb::Watch, _) => {
            websocket::upgrade_if_requested(&call, Content::Events, watch::watch(&call, target).await?)
        }
        (Verb::Create, _) => create::create(&call, target).await,
        (Verb::Update, subresource) => update::update(&call, target, part(subresource)?).await,
        (Verb::Patch, subresource) => patch::patch(&call, target, part(subresource)?).await,
        (Verb::Delete, _) => delete::delete(&call, target).await,
        (Verb::DeleteCollection, _) => delete::delete_collection(&call, target).await,
    }
}

/// Whether a namespaced kind is not stored (it says in its body what it is about).
fn reviewable(resource: &Resource) -> bool {
    resource.storage.is_none() && resource.group == "authorization.k8s.io" && !resource.namespaced
}

fn part(subresource: &str) -> Result<Part, Status> {
    Part::of_subresource(subresource).ok_or_else(Status::no_such_resource)
}
