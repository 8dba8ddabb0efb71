//! Everything that is no resource: discovery, OpenAPI, version, health, metrics.

mod groups;
mod health;
mod issuer;
mod openapi;
mod remote;

pub use health::HealthCheck;

use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use sampan_api::scheme::Scheme;
use sampan_api::status::Status;
use sampan_api::version::{GIT_VERSION, MINOR};
use serde_json::{Value, json};

use crate::auth::JOIN_PATHS;
use crate::body::Body;
use crate::call::Call;
use crate::{metrics, respond};

/// Answers a request for something that is no resource.
pub(crate) async fn serve(call: &Call) -> Result<Response<Body>, Status> {
    let path = call.info.path.trim_end_matches('/');
    let scheme = &call.catalog.scheme;
    let segments: Vec<&str> = path.split('/').filter(|s| !s.is_empty()).collect();
    if !matches!(call.info.verb.as_str(), "get" | "head") {
        return Err(Status::method_not_allowed());
    }
    match segments.as_slice() {
        [] => {
            let mut paths = groups::paths(scheme);
            if call.state.extension.is_some() {
                paths.extend(JOIN_PATHS.iter().map(|path| (*path).to_owned()));
                paths.sort();
            }
            Ok(respond::json(StatusCode::OK, &json!({"paths": paths})))
        }
        ["version"] => Ok(respond::json(StatusCode::OK, &version())),
        [check @ ("healthz" | "livez" | "readyz"), rest @ ..] => health::serve(call, check, rest).await,
        ["metrics"] => Ok(respond::bytes(
            StatusCode::OK,
            sampan_util::exposition::CONTENT_TYPE,
            metrics::render(&call.state).await,
        )),
        ["metrics", "slis"] => Ok(health::indicators(&call.state).await),
        [".well-known", "openid-configuration"] => Ok(issuer::configuration(call)),
        ["openid", "v1", "jwks"] => Ok(issuer::keys(call)),
        ["openapi", "v2"] => openapi::serve_v2(call).await,
        ["openapi", "v3", rest @ ..] => openapi::serve_v3(call, rest).await,
        ["api"] => Ok(discovery(call, groups::aggregated_core, |scheme| {
            groups::versions(scheme, &(call.state.advertise)())
        })),
        ["apis"] => {
            let remotes = call.state.remotes.all();
            let aggregated = |scheme: &Scheme, version: &str| {
                let mut document = groups::aggregated_groups(scheme, version);
                remote::add_aggregated(&mut document, &remotes);
                document
            };
            let plain = |scheme: &Scheme| {
                let mut document = groups::group_list(scheme);
                remote::add_groups(&mut document, &remotes);
                document
            };
            Ok(discovery(call, aggregated, plain))
        }
        ["api", version] => document_or_not_found(resources(call, "", version)),
        ["apis", group] => document_or_not_found(remote::group(
            groups::group(scheme, group),
            group,
            &call.state.remotes.all(),
        )),
        ["apis", group, version] => document_or_not_found(resources(call, group, version)),
        _ => Err(Status::no_such_resource()),
    }
}

fn document_or_not_found(document: Option<Value>) -> Result<Response<Body>, Status> {
    document.map(|value| respond::json(StatusCode::OK, &value)).ok_or_else(Status::no_such_resource)
}

/// Aggregated discovery where the client asks for it, the old form else.
fn discovery(
    call: &Call,
    aggregated: impl FnOnce(&Scheme, &str) -> Value,
    plain: impl FnOnce(&Scheme) -> Value,
) -> Response<Body> {
    let accept: Vec<&str> = call.headers.get_all(ACCEPT).iter().filter_map(|v| v.to_str().ok()).collect();
    match groups::aggregated_version(&accept.join(",")) {
        None => respond::json(StatusCode::OK, &plain(&call.catalog.scheme)),
        Some(version) => {
            let mut response = respond::json(StatusCode::OK, &aggregated(&call.catalog.scheme, version));
            let kind = match version {
                "v2beta1" => "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList",
                _ => "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
            };
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
            response.headers_mut().insert(http::header::VARY, HeaderValue::from_static("Accept"));
            response
        }
    }
}

fn resources(call: &Call, group: &str, version: &str) -> Option<Value> {
    let catalog = &call.catalog;
    groups::resources(&catalog.scheme, group, version, |resource| {
        Some(catalog.registry(resource)?.resource())
    })
}

fn version() -> Value {
    let architecture = sampan_util::architecture::go_name();
    json!({
        "major": "1",
        "minor": MINOR,
        "gitVersion": GIT_VERSION,
        // Only the shipped build names it: otherwise each commit would compile this crate anew.
        "gitCommit": option_env!("SAMPAN_COMMIT").unwrap_or_default(),
        "gitTreeState": "",
        "buildDate": "",
        "goVersion": "",
        "compiler": "rustc",
        "platform": format!("{}/{architecture}", sampan_util::system::OPERATING_SYSTEM),
    })
}
