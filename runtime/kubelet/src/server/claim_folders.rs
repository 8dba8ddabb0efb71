//! Lists the folders of claims, and removes that of a deleted one. The volume controller asks for it; only folders that
//! were made for claims are ever removed.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use sampan_api::status::Status;

use crate::isolated::{self, Purpose};
use crate::manager::Manager;

/// `GET /claimFolders`
pub(super) async fn list(State(manager): State<Arc<Manager>>, uri: Uri) -> Response {
    let directories = manager.context().volumes.claims().directories().clone();
    let root = &manager.context().config.storage_dir;
    let context = Arc::clone(manager.context());
    let listed = isolated::run(Purpose::Measure, root, move || {
        let mut found = directories.list()?;
        let options: Vec<&str> = uri.query().unwrap_or_default().split('&').collect();
        if options.contains(&sampan_volumes::directory::WITH_KEPT) {
            found.extend(crate::claim_data::kept::list(&context));
        } else if options.contains(&sampan_volumes::directory::WITH_COPIES) {
            found.extend(directories.list_copies());
        }
        Ok(serde_json::to_vec(&found)?)
    });
    match listed.await.flatten() {
        Ok(body) => ([(axum::http::header::CONTENT_TYPE, "application/json")], body).into_response(),
        Err(error) => refuse(Status::internal(format!("failed to list the directories of claims: {error}"))),
    }
}

/// `DELETE /claimFolders?path=…`
pub(super) async fn delete(State(manager): State<Arc<Manager>>, uri: Uri) -> Response {
    let mut options = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let path =
        options.find(|(name, _)| name == "path").map(|(_, path)| path.into_owned()).unwrap_or_default();
    let context = manager.context();
    let directories = context.volumes.claims().directories().clone();
    let (root, known, asked) = (&context.config.storage_dir, directories.clone(), path.clone());
    let removable = match isolated::run(Purpose::Inspect, root, move || known.removable(&asked)).await {
        Ok(removable) => removable,
        Err(error) => return refuse(Status::unavailable(error.to_string())),
    };
    let Some(folder) = removable else {
        let root = root.display();
        return refuse(Status::bad_request(format!(
            "{path} is not a claim's directory on this node: expected a directory in {root}"
        )));
    };
    if context.volumes.claims().uses(&folder.to_string_lossy()) {
        return refuse(Status::unavailable(format!("a pod still uses {}", path)));
    }
    match isolated::run(Purpose::Remove, &folder.clone(), move || directories.remove(&folder)).await.flatten()
    {
        Ok(()) => StatusCode::OK.into_response(),
        // The removal goes on, and the controller asks again.
        Err(error) if error.kind() == std::io::ErrorKind::TimedOut => {
            refuse(Status::unavailable(format!("{path} is still being removed")))
        }
        Err(error) => refuse(Status::internal(format!("failed to remove {}: {error}", path))),
    }
}

fn refuse(status: Status) -> Response {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let body = serde_json::to_vec(&status).unwrap_or_default();
    (code, [(axum::http::header::CONTENT_TYPE, "application/json")], body).into_response()
}
