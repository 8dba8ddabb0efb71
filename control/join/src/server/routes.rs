//! The routes with their requests and answers. The API server's authorizer decides who may call them,
//! except for what a server may do to itself (see `members`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Path, State};
use axum::routing::{delete, get, post, put};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use jiff::Timestamp;
use sampan_api::status::Status;
use sampan_apiserver::{Body, UserInfo};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Inner, approvals, authorities, enrollment, members, records, sites, snapshot};
use crate::wire::{Decision, NewRestrictedToken, SiteApproval, Time, TokenOptions};

/// The largest request.
const MAX_BODY: u64 = 256 << 10;
/// How long a request's body may take to come.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

type Shared = State<Arc<Inner>>;
type User = Extension<UserInfo>;

pub(super) fn router(inner: Arc<Inner>) -> Router {
    Router::new()
        .route("/sampan/v1/ca", get(ca))
        .route("/sampan/v1/time", get(time))
        .route("/sampan/v1/enroll", post(enroll))
        .route("/sampan/v1/renew", post(renew))
        .route("/sampan/v1/tokens", get(list_tokens).post(create_token))
        .route("/sampan/v1/tokens/{id}", delete(revoke_token))
        .route("/sampan/v1/restricted-tokens", post(create_restricted_token))
        .route("/sampan/v1/join-requests", get(list_join_requests))
        .route("/sampan/v1/join-requests/{machine}", put(decide))
        .route("/sampan/v1/site-approvals/{machine}", put(approve_at_site))
        .route("/sampan/v1/members", get(list_members).post(add_member))
        .route("/sampan/v1/members/{member}", delete(remove_member).put(update_member))
        .route("/sampan/v1/members/{member}/promote", post(promote_member))
        .route("/sampan/v1/nodes/{node}", delete(remove_node))
        .route("/sampan/v1/certificates", get(rotation_status))
        .route("/sampan/v1/certificates/rotate", post(rotate))
        .route("/sampan/v1/snapshot", get(take_snapshot))
        .fallback(async || refusal(&Status::no_such_resource()))
        .method_not_allowed_fallback(async || refusal(&Status::method_not_allowed()))
        .with_state(inner)
}

async fn ca(State(inner): Shared, Extension(user): User, request: Request<Body>) -> Response<Body> {
    let query = request.uri().query().unwrap_or_default();
    let holds = query.split('&').find_map(|pair| pair.strip_prefix("holds="));
    let work = async {
        if let Some(holds) = holds {
            let generation = holds
                .parse()
                .map_err(|_| Status::bad_request("invalid holds= parameter: expected a generation number"))?;
            authorities::acknowledge(&inner, &user, generation).await?;
        }
        Ok(authorities::public(&inner))
    };
    answer(StatusCode::OK, work.await)
}

async fn time() -> Response<Body> {
    answer(StatusCode::OK, Ok(Time { unix_millis: Timestamp::now().as_millisecond() }))
}

async fn enroll(State(inner): Shared, request: Request<Body>) -> Response<Body> {
    let address = request.extensions().get::<SocketAddr>().map(|remote| remote.ip().to_canonical());
    let work = async { enrollment::enroll(&inner, read(request).await?, address).await };
    answer(StatusCode::CREATED, work.await)
}

async fn renew(State(inner): Shared, request: Request<Body>) -> Response<Body> {
    let work = async { enrollment::renew(&inner, read(request).await?).await };
    answer(StatusCode::CREATED, work.await)
}

async fn list_tokens(State(inner): Shared) -> Response<Body> {
    answer(StatusCode::OK, inner.list_tokens().await)
}

async fn create_token(State(inner): Shared, request: Request<Body>) -> Response<Body> {
    let work = async { inner.create_token(&read(request).await?, &TokenOptions::default()).await };
    answer(StatusCode::CREATED, work.await)
}

async fn create_restricted_token(State(inner): Shared, request: Request<Body>) -> Response<Body> {
    let work = async {
        let NewRestrictedToken { token, options } = read(request).await?;
        inner.create_token(&token, &options).await
    };
    answer(StatusCode::CREATED, work.await)
}

async fn list_join_requests(State(inner): Shared) -> Response<Body> {
    answer(StatusCode::OK, approvals::list(&inner).await)
}

async fn decide(State(inner): Shared, Path(machine): Path<String>, request: Request<Body>) -> Response<Body> {
    let work = async {
        let decision: Decision = read(request).await?;
        approvals::decide(&inner, &machine, decision, None).await
    };
    answer(StatusCode::OK, work.await)
}

async fn approve_at_site(
    State(inner): Shared,
    Path(machine): Path<String>,
    request: Request<Body>,
) -> Response<Body> {
    let work = async {
        let SiteApproval { site } = read(request).await?;
        sites::check_name(&site)?;
        approvals::decide(&inner, &machine, Decision::Approved, Some(&site)).await
    };
    answer(StatusCode::OK, work.await)
}

async fn revoke_token(State(inner): Shared, Path(id): Path<String>) -> Response<Body> {
    answer(StatusCode::OK, inner.revoke_token(&id).await)
}

async fn list_members(State(inner): Shared) -> Response<Body> {
    answer(StatusCode::OK, members::list(&inner).await)
}

async fn add_member(State(inner): Shared, Extension(user): User, request: Request<Body>) -> Response<Body> {
    let work = async { members::add(&inner, &user, read(request).await?).await };
    answer(StatusCode::CREATED, work.await)
}

async fn update_member(
    State(inner): Shared,
    Path(member): Path<String>,
    Extension(user): User,
    request: Request<Body>,
) -> Response<Body> {
    let work = async { members::update(&inner, &user, &member, read(request).await?).await };
    answer(StatusCode::OK, work.await)
}

async fn promote_member(
    State(inner): Shared,
    Path(member): Path<String>,
    Extension(user): User,
) -> Response<Body> {
    answer(StatusCode::OK, members::promote(&inner, &user, &member).await)
}

async fn remove_member(
    State(inner): Shared,
    Path(member): Path<String>,
    Extension(user): User,
) -> Response<Body> {
    answer(StatusCode::OK, members::remove(&inner, &user, &member).await)
}

async fn remove_node(
    State(inner): Shared,
    Path(node): Path<String>,
    Extension(user): User,
) -> Response<Body> {
    answer(StatusCode::OK, members::remove_node(&inner, &user, &node).await)
}

async fn rotation_status(State(inner): Shared) -> Response<Body> {
    answer(StatusCode::OK, authorities::status(&inner).await)
}

async fn rotate(State(inner): Shared) -> Response<Body> {
    answer(StatusCode::OK, authorities::rotate(&inner).await)
}

async fn take_snapshot(State(inner): Shared) -> Response<Body> {
    // Checked first: once the response has begun, an error can only break it off.
    if let Err(error) = inner.config.storage.current_revision().await {
        return refusal(&records::unavailable(error));
    }
    let mut response = Response::new(snapshot::stream(Arc::clone(&inner.config.storage)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    response
}

/// A request's body, which is JSON.
pub(super) async fn read<T: DeserializeOwned>(request: Request<Body>) -> Result<T, Status> {
    let body = sampan_util::bounded::collect(request.into_body(), MAX_BODY);
    let body = tokio::time::timeout(BODY_TIMEOUT, body)
        .await
        .map_err(|_| Status::timeout("Timeout: the request body was not received in time"))?
        .map_err(|error| {
            Status::bad_request(format!(
                "the request body cannot be read, or has more than {MAX_BODY} bytes: {error}"
            ))
        })?;
    serde_json::from_slice(&body)
        .map_err(|error| Status::bad_request(format!("invalid request body: {error}")))
}

pub(super) fn answer<T: Serialize>(code: StatusCode, outcome: Result<T, Status>) -> Response<Body> {
    let text = outcome.and_then(|value| {
        serde_json::to_vec(&value)
            .map_err(|error| Status::internal(format!("failed to encode the response: {error}")))
    });
    match text {
        Ok(text) => json(code, text),
        Err(status) => refusal(&status),
    }
}

pub(super) fn refusal(status: &Status) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    // A Status is plain data: it always has a JSON.
    json(code, serde_json::to_vec(status).unwrap_or_default())
}

fn json(code: StatusCode, text: Vec<u8>) -> Response<Body> {
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
