//! OpenAPI: v3 as an index and a document for each group and version, v2 as one document for all groups.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT, CACHE_CONTROL, ETAG, HeaderValue, IF_NONE_MATCH, LOCATION, VARY};
use http::{Response, StatusCode};
use sampan_api::openapi::{self, Form};
use sampan_api::scheme::{GroupVersion, Scheme};
use sampan_api::status::Status;

use crate::body::Body;
use crate::call::Call;
use crate::openapi::{Key, v2_hash, v3_hash};
use crate::remotes::Remote;
use crate::respond;

const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// Answers `/openapi/v2`, as JSON or in the protobuf form that kubectl reads.
pub(super) async fn serve_v2(call: &Call) -> Result<Response<Body>, Status> {
    let hash = v2_hash(&call.catalog.scheme);
    if is_known(call, &hash) {
        return Ok(unchanged(&hash));
    }
    // kubectl names the form with an `@` that Kubernetes' answer has not.
    let is_protobuf = |accept: &HeaderValue| {
        accept.to_str().is_ok_and(|accept| accept.contains("com.github.proto-openapi.spec.v2"))
    };
    let as_protobuf = call.headers.get_all(ACCEPT).iter().any(is_protobuf);
    let (media, form) =
        if as_protobuf { (PROTOBUF, Form::V2Protobuf) } else { ("application/json", Form::V2) };
    document(call, media, (form, None), &hash).await
}

async fn document(call: &Call, media: &'static str, key: Key, hash: &str) -> Result<Response<Body>, Status> {
    let body = call.state.documents.body(&call.account, &call.catalog.scheme, key, hash).await?;
    let mut response = respond::bytes(StatusCode::OK, media, "").map(|_| body);
    let headers = response.headers_mut();
    if let Ok(tag) = HeaderValue::from_bytes(format!("\"{hash}\"").as_bytes()) {
        headers.insert(ETAG, tag);
    }
    headers.insert(VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

/// Answers `/openapi/v3` and below.
pub(super) async fn serve_v3(call: &Call, rest: &[&str]) -> Result<Response<Body>, Status> {
    let scheme = &call.catalog.scheme;
    let (group, version) = match rest {
        [] => return Ok(index(scheme, &call.state.remotes.all())),
        ["api", version] => ("", *version),
        ["apis", group, version] => (*group, *version),
        _ => return Err(Status::no_such_resource()),
    };
    let gv = scheme.group_version(group, version).ok_or_else(Status::no_such_resource)?;
    let hash = v3_hash(scheme, gv);
    let asked = call.query.get("hash");
    if asked.is_some_and(|asked| asked != hash) {
        return Ok(redirect(&call.info.path, &hash));
    }
    if is_known(call, &hash) {
        return Ok(unchanged(&hash));
    }
    let mut response = document(call, "application/json", (Form::V3, Some(gv.clone())), &hash).await?;
    let headers = response.headers_mut();
    if asked.is_some() {
        // What a hash names never changes.
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("public, immutable, max-age=31536000"));
    }
    Ok(response)
}

fn index(scheme: &Scheme, remotes: &[Arc<Remote>]) -> Response<Body> {
    let hashes: Vec<(&GroupVersion, String)> =
        scheme.group_versions().iter().map(|gv| (gv, v3_hash(scheme, gv))).collect();
    let entries = hashes.iter().map(|(gv, hash)| (&*gv.group, &*gv.version, hash.as_str()));
    let mut index = openapi::v3_index(entries);
    // Aggregated API servers have OpenAPI documents of their own, to which the index links.
    if let Some(paths) = index.get_mut("paths").and_then(serde_json::Value::as_object_mut) {
        for remote in remotes.iter().filter(|remote| remote.resources.is_some()) {
            let path = format!("apis/{}/{}", remote.group, remote.version);
            let url = serde_json::json!({"serverRelativeURL": format!("/openapi/v3/{path}")});
            paths.insert(path, url);
        }
    }
    respond::json(StatusCode::OK, &index)
}

fn redirect(path: &str, hash: &str) -> Response<Body> {
    let mut response = respond::bytes(StatusCode::MOVED_PERMANENTLY, "text/plain", Bytes::new());
    if let Ok(location) = HeaderValue::from_bytes(format!("{path}?hash={hash}").as_bytes()) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// Whether the client already has the document with this `ETag` (`If-None-Match`).
fn is_known(call: &Call, tag: &str) -> bool {
    let known = call.headers.get_all(IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    known.flat_map(|tags| tags.split(',')).any(|known| known.trim().trim_matches('"') == tag)
}

fn unchanged(tag: &str) -> Response<Body> {
    let mut response = Response::new(Body::from(Bytes::new()));
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    if let Ok(tag) = HeaderValue::from_bytes(format!("\"{tag}\"").as_bytes()) {
        response.headers_mut().insert(ETAG, tag);
    }
    response
}
