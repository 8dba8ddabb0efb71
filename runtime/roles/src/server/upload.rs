//! `POST /apis/sampan.dev/v1/releases/NAME/bundle`: the upload of a bundle, as the dashboard sends it. The API server has
//! checked the verb `create` on `releases/bundle`.

use axum::body::Body;
use axum::extract::{Extension, Path, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use sampan_api::status::Status;
use sampan_apiserver::{ApiServer, UserInfo};
use sampan_manifests::Applier;
use sampan_releases::{Permission, Uploads};
use sampan_util::late::Late;
use serde_json::{Value, json};

/// The route. It is part of the API server, and later its client too.
#[derive(Clone, Default)]
pub(crate) struct UploadRoute(Late<(ApiServer, Uploads)>);

/// Whether this is the path of an upload.
pub fn is_upload(path: &str) -> bool {
    let name =
        path.strip_prefix("/apis/sampan.dev/v1/releases/").and_then(|rest| rest.strip_suffix("/bundle"));
    name.is_some_and(|name| !name.contains('/'))
}

impl UploadRoute {
    pub(crate) fn attach(&self, api: &ApiServer, uploads: Uploads) {
        self.0.set((api.clone(), uploads));
    }

    pub(crate) fn router(&self) -> axum::Router {
        axum::Router::new()
            .route("/apis/sampan.dev/v1/releases/{name}/bundle", axum::routing::post(serve))
            .with_state(self.clone())
    }

    async fn receive(&self, user: UserInfo, name: &str, uri: &Uri, body: Body) -> Result<Value, Status> {
        let parts = self.0.get().ok_or_else(|| Status::unavailable("the server is starting"))?;
        let (api, uploads) = &*parts;
        let permission = permission(uri)?;
        if permission != Permission::Newer && !may_update(api, user.clone(), name).await {
            let message = "only a user who may update the Release can upload an older or a failed version";
            return Err(Status::failure(403, "Forbidden", message));
        }
        let bundle = Box::pin(uploads.receive(name, permission, body)).await.map_err(|error| {
            let reason = error.code.canonical_reason().unwrap_or_default().replace(' ', "");
            Status::failure(error.code.as_u16(), &reason, error.to_string())
        })?;
        let version = bundle.contents.version.as_ref().map(ToString::to_string);
        let name = &bundle.contents.name;
        tracing::info!(release = name, version, user = user.name, "a bundle was uploaded");
        Ok(json!({"name": name, "version": version, "digest": bundle.digest}))
    }
}

async fn serve(
    State(route): State<UploadRoute>,
    Path(name): Path<String>,
    Extension(user): Extension<UserInfo>,
    uri: Uri,
    body: Body,
) -> Response {
    let (code, body) = match route.receive(user, &name, &uri, body).await {
        Ok(accepted) => (StatusCode::ACCEPTED, accepted),
        Err(status) => (StatusCode::from_u16(status.code).unwrap_or(StatusCode::BAD_REQUEST), json!(status)),
    };
    (code, [(CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

/// What the query allows. An unknown option is refused: `dryRun` must not install anything.
fn permission(uri: &Uri) -> Result<Permission, Status> {
    let mut permission = Permission::Newer;
    for option in uri.query().unwrap_or_default().split('&') {
        match option {
            "force=true" => permission = Permission::Any,
            "allowDowngrade=true" if permission == Permission::Newer => permission = Permission::AnyVersion,
            "" | "allowDowngrade=true" | "allowDowngrade=false" | "force=false" => {}
            _ => return Err(Status::bad_request(format!("unknown option {option:?}"))),
        }
    }
    Ok(permission)
}

async fn may_update(api: &ApiServer, user: UserInfo, name: &str) -> bool {
    let applier = Applier::new(kube::Client::new(api.service(user), "default"), "sampan-dashboard");
    let attributes = json!({"verb": "update", "group": "sampan.dev", "resource": "releases", "name": name});
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": attributes},
    });
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let response = applier.request(Method::POST, path, Some(&review)).await;
    response.is_ok_and(|review| review.pointer("/status/allowed") == Some(&Value::Bool(true)))
}
