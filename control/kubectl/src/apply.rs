//! `apply`: creates or updates the objects of files, in their order. Unlike `sampan dev`, it never deletes an object
//! that cannot be changed.

use std::time::Duration;

use sampan_manifests::{Applier, ApplyError, DryRun, LAST_APPLIED, Outcome};
use serde_json::{Value, json};

use crate::args::{ApplyArgs, DryRunArg};
use crate::discovery::Discovery;
use crate::error::Error;
use crate::query::Query;
use crate::session::{JSON, Session};
use crate::{files, output};

/// kubectl's field manager, so that either program can go on with the objects of the other.
const MANAGER: &str = "kubectl-client-side-apply";
/// How often an object is sent again after a concurrent change, or while its new namespace is being set up.
const RETRIES: u32 = 50;
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) async fn run(session: &Session, args: &ApplyArgs, announce: &dyn Fn()) -> Result<(), Error> {
    if args.files.filename.is_empty() {
        return Err(Error::input("must specify -f"));
    }
    let manifests = files::read(session, &args.files)?;
    if manifests.is_empty() && !session.has_failed() {
        return Err(Error::input("no objects passed to apply"));
    }
    if args.dry_run == DryRunArg::None {
        announce();
    }
    let (dry_run, suffix) = match args.dry_run {
        DryRunArg::None => (DryRun::None, ""),
        DryRunArg::Client => (DryRun::Client, " (dry run)"),
        DryRunArg::Server => (DryRun::Server, " (server dry run)"),
    };
    let (applier, mut discovery) = (Applier::new(session.client.clone(), MANAGER), Discovery::default());
    for manifest in manifests {
        let query = match Query::of_manifest(session, &mut discovery, &manifest).await {
            Ok(query) => query,
            Err(error) => {
                session.report(error)?;
                continue;
            }
        };
        let object = completed(manifest.object, query.namespace.as_deref());
        let (kind, name) = (query.resource.qualified_kind(), query.name.as_deref().unwrap_or_default());
        match Box::pin(apply(session, &applier, &query, &object, dry_run)).await {
            Ok(outcome) => output::progress(&format!("{kind}/{name} {outcome}{suffix}")),
            Err(error) => session.report(error)?,
        }
    }
    Ok(())
}

/// The object as kubectl records it: with its namespace, if it can have one, and with a map of annotations.
fn completed(mut object: Value, namespace: Option<&str>) -> Value {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("namespace");
        metadata.extend(namespace.map(|namespace| ("namespace".to_owned(), Value::from(namespace))));
        if metadata.get("annotations").is_none_or(Value::is_null) {
            metadata.insert("annotations".to_owned(), json!({}));
        }
    }
    object
}

async fn apply(
    session: &Session,
    applier: &Applier,
    query: &Query,
    object: &Value,
    dry_run: DryRun,
) -> Result<Outcome, Error> {
    let target = applier.target(object).await.map_err(|error| converted(&error))?;
    let mut retries = 0;
    loop {
        let live = match query.fetch(session, JSON).await {
            Err(error) if error.is_not_found() => None,
            result => Some(result?),
        };
        if let Some(live) = &live {
            warn_about(session, query, live);
        }
        match applier.apply_once(&target, object, live.as_ref(), dry_run).await {
            Ok((outcome, warnings)) => {
                warnings.iter().for_each(|warning| session.warn(warning));
                return Ok(outcome);
            }
            Err(error) if error.is_race() && retries < RETRIES => retries += 1,
            Err(error) => {
                let verb = if live.is_some() { "patching" } else { "creating" };
                let file = query.file.as_deref().unwrap_or_default();
                return Err(converted(&error).context(&format!("error when {verb} {file:?}")));
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn warn_about(session: &Session, query: &Query, live: &Value) {
    let (plural, name) = (&query.resource.plural, query.name.as_deref().unwrap_or_default());
    if live.pointer("/metadata/annotations").and_then(|all| all.get(LAST_APPLIED)).is_none() {
        session.warn(&format!(
            "resource {plural}/{name} is missing the {LAST_APPLIED} annotation which is required by kubectl apply. \
             The missing annotation will be patched automatically."
        ));
    }
    if live.pointer("/metadata/deletionTimestamp").is_some() {
        session.warn(&format!("Detected changes to resource {name} which is currently being deleted."));
    }
}

fn converted(error: &ApplyError) -> Error {
    match error.status() {
        Some(status) => Error::refused(status.clone()),
        None => Error::input(error.to_string()),
    }
}
