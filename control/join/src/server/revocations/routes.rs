//! The routes that list and revoke users' certificates. The API server's authorizer admits only administrators.

use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use http::{Request, Response, StatusCode};
use sampan_api::status::Status;
use sampan_apiserver::Body;

use super::{RevocationService, certificates};
use crate::server::routes::{answer, read, refusal};

pub(super) fn router(service: RevocationService, joining: Option<Router>) -> Router {
    let own = Router::new()
        .route("/sampan/v1/client-certificates", get(list))
        .route("/sampan/v1/revocations", post(revoke))
        .method_not_allowed_fallback(async || refusal(&Status::method_not_allowed()))
        .with_state(service);
    joining
        .unwrap_or_else(|| Router::new().fallback(async || refusal(&Status::no_such_resource())))
        .merge(own)
}

async fn list(State(service): State<RevocationService>) -> Response<Body> {
    answer(StatusCode::OK, Box::pin(certificates::list(&service)).await)
}

async fn revoke(State(service): State<RevocationService>, request: Request<Body>) -> Response<Body> {
    let work = async {
        let wanted = read(request).await?;
        // In a task of its own: revoking the caller's certificate ends this request.
        let revoking = sampan_util::spawn(async move { certificates::revoke(&service, wanted).await });
        revoking.await.map_err(|error| Status::internal(error.to_string()))?
    };
    answer(StatusCode::OK, work.await)
}
