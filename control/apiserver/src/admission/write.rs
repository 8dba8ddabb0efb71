//! A write as the registry and the admission plugins know it.

use std::sync::Arc;

use jiff::Timestamp;
use sampan_api::scheme::Resource;
use serde_json::{Value, json};

use super::Admission;
use crate::auth::UserInfo;
use crate::warnings::Warnings;
use sampan_kinds::strategy::{Context, Part};

/// The manager that becomes the owner of the fields that a write sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manager<'a> {
    /// The manager of this name.
    Named(&'a str),
    /// A component of the cluster itself.
    Component(&'a str),
    /// The managers in the object: a configuration was applied.
    Given,
}

/// A write: its author, its place and its options.
#[derive(Clone)]
pub(crate) struct Write<'a> {
    /// The context for strategies.
    pub(crate) cx: Context,
    /// The subresource written through, or empty.
    pub(crate) subresource: &'a str,
    /// The namespace, empty for cluster-scoped kinds.
    pub(crate) namespace: &'a str,
    /// The user who writes.
    pub(crate) user: &'a UserInfo,
    /// The owner of the fields that it sets.
    pub(crate) manager: Manager<'a>,
    /// The options that came with the request, as an object (`CreateOptions`, ...).
    pub(crate) options: &'a Value,
    /// Check everything, change nothing.
    pub(crate) dry_run: bool,
    /// The admission plugins.
    pub(crate) admission: &'a Admission,
    /// Collects warnings for the client.
    pub(crate) warnings: &'a Warnings,
}

/// The server itself as a user: it writes the objects that every cluster has, and the statuses of
/// definitions.
pub(crate) struct Author {
    user: UserInfo,
    warnings: Warnings,
    options: Value,
}

impl Author {
    /// The server, with the usual options of this kind.
    pub(crate) fn new(options: &str) -> Self {
        Self {
            user: UserInfo::admin("system:apiserver"),
            warnings: Warnings::default(),
            options: json!({"kind": options, "apiVersion": "meta.k8s.io/v1"}),
        }
    }

    /// A write of its own to objects without namespaces.
    pub(crate) fn write<'a>(
        &'a self,
        admission: &'a Admission,
        resource: &Arc<Resource>,
        part: Part,
    ) -> Write<'a> {
        Write {
            cx: Context { requested: Arc::clone(resource), part, now: Timestamp::now() },
            subresource: if part == Part::Status { "status" } else { "" },
            namespace: "",
            user: &self.user,
            manager: Manager::Component("apiserver"),
            options: &self.options,
            dry_run: false,
            admission,
            warnings: &self.warnings,
        }
    }
}
