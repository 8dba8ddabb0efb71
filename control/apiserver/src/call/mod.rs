//! A request under way: what endpoints get once it has passed the filters.

pub(crate) mod authz;

use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, Uri};
use hyper::upgrade::OnUpgrade;
use jiff::Timestamp;
use sampan_api::meta::FIELD_MANAGER_MAX;
use sampan_api::scheme::Resource;
use sampan_api::status::Status;
use serde_json::Value;

use crate::admission::{Manager, Write};
use crate::auth::UserInfo;
use crate::catalog::Catalog;
use crate::memory::Account;
use crate::registry::Registry;
use crate::request::negotiate::{Include, Output, negotiate, negotiate_without_tables};
use crate::request::{Query, RequestInfo};
use crate::respond;
use crate::state::ServerState;
use crate::warnings::Warnings;
use sampan_kinds::strategy::{Context, Part};

/// A request that may be served.
pub(crate) struct Call {
    pub(crate) state: Arc<ServerState>,
    /// What is served, from the request's beginning to its end.
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) info: RequestInfo,
    pub(crate) query: Query,
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    /// The connection, for a request that wants to go on with another protocol.
    pub(crate) upgrade: Option<OnUpgrade>,
    pub(crate) user: UserInfo,
    pub(crate) body: Bytes,
    /// The request's memory.
    pub(crate) account: Arc<Account>,
    pub(crate) warnings: Warnings,
    pub(crate) now: Timestamp,
}

impl Call {
    pub(crate) fn header(&self, name: http::HeaderName) -> &str {
        self.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default()
    }

    /// The body's media type, with parameters.
    pub(crate) fn content_type(&self) -> &str {
        self.header(CONTENT_TYPE)
    }

    /// The form in which the client wants the answer.
    pub(crate) fn output(&self) -> Result<Output, Status> {
        negotiate(&self.accepted())
    }

    /// The form in which the client wants the answer, for answers that cannot be a table.
    pub(crate) fn output_without_table(&self) -> Result<Output, Status> {
        negotiate_without_tables(&self.accepted())
    }

    /// The value of the `Accept` header, which may be spread over several lines.
    fn accepted(&self) -> String {
        let lines: Vec<&str> = self.headers.get_all(ACCEPT).iter().filter_map(|v| v.to_str().ok()).collect();
        lines.join(",")
    }

    /// What of each object goes into a table.
    pub(crate) fn include(&self) -> Result<Include, Status> {
        match self.query.get("includeObject") {
            None | Some("Metadata") => Ok(Include::Metadata),
            Some("None") => Ok(Include::None),
            Some("Object") => Ok(Include::Object),
            Some(other) => Err(Status::bad_request(format!("unrecognized includeObject value: {other:?}"))),
        }
    }

    /// How objects of a resource are answered.
    pub(crate) fn renderer<'a>(&'a self, target: Target<'a>) -> Result<respond::Renderer<'a>, Status> {
        Ok(respond::Renderer {
            registry: target.registry,
            requested: target.resource,
            output: self.output()?,
            include: self.include()?,
            now: self.now,
        })
    }

    /// A write to a part of an object; `options` are the request's, as an object.
    pub(crate) fn write<'a>(
        &'a self,
        target: Target<'a>,
        part: Part,
        dry_run: bool,
        options: &'a Value,
    ) -> Write<'a> {
        Write {
            cx: Context { requested: Arc::clone(target.resource), part, now: self.now },
            subresource: &self.info.subresource,
            namespace: self.namespace(target.resource),
            user: &self.user,
            manager: self.manager(),
            options,
            dry_run,
            admission: &self.state.admission,
            warnings: &self.warnings,
        }
    }

    /// The manager that owns what the request sets: the one that it names, else the program that sent
    /// it.
    pub(crate) fn manager(&self) -> Manager<'_> {
        let program = self.header(USER_AGENT).split('/').next().unwrap_or_default();
        let program = program.get(..FIELD_MANAGER_MAX).unwrap_or(program);
        let named = self.query.get("fieldManager").or(Some(program).filter(|program| !program.is_empty()));
        match self.user.component_name() {
            Some(component) => Manager::Component(named.unwrap_or(component)),
            None => Manager::Named(named.unwrap_or("unknown")),
        }
    }

    /// The namespace of the objects meant: none for cluster-scoped kinds.
    pub(crate) fn namespace(&self, resource: &Resource) -> &str {
        if resource.namespaced { &self.info.namespace } else { "" }
    }
}

/// A stored resource, as it is requested and where it is kept.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    /// The resource as the path names it.
    pub(crate) resource: &'a Arc<Resource>,
    /// Where its objects are.
    pub(crate) registry: &'a Registry,
}
