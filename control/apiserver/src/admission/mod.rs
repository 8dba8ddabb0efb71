//! Admission: plugins that complete or refuse writes, after authorization and before the store.
//!
//! A file a plugin. All of them may change the object first (`admit`), then all of them may refuse
//! it (`validate`); the registry calls both, with the stored shape of the object.

mod assigned_labels;
mod certificate_request;
mod change;
mod claim_resize;
mod default_ingress_class;
mod default_storage_class;
mod default_tolerations;
mod expressions;
mod limit_ranger;
mod linux_warnings;
mod manual_job;
mod matching;
mod namespace_lifecycle;
mod node_restriction;
mod node_taint;
mod owner_references;
mod parsed;
mod pod_cidrs;
mod pod_security;
mod policies;
mod priority;
mod request;
mod resource_quota;
mod role_escalation;
mod runtime_class;
mod service_account;
mod service_ranges;
mod settings_hash;
mod shared_processes;
mod site_view;
mod sites;
mod storage_protection;
mod webhooks;
mod windows;
mod write;

use std::sync::Arc;

use async_trait::async_trait;
use sampan_api::scheme::Resource;
use sampan_api::status::Status;
use sampan_store::Storage;
use serde_json::Value;

use crate::auth::rbac::Roles;
use crate::auth::{Authorizer, UserInfo};
use crate::objects::ObjectReader;
use crate::warnings::Warnings;
use crate::webhook::WebhookClient;
use policies::{ParamRights, Policies};
use sampan_kinds::service_range::ServiceRanges;
use settings_hash::SettingsHash;
use webhooks::Webhooks;

pub use shared_processes::IsWasm;
pub(crate) use write::{Author, Manager, Write};

/// The operation on the object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// It is created.
    Create,
    /// It is updated.
    Update,
    /// It goes.
    Delete,
    /// A connection to a pod, service or node (`exec`, `attach`, `portforward`, `proxy`).
    Connect,
}

/// A write under review.
#[derive(Clone, Copy)]
pub(crate) struct Review<'a> {
    /// The operation.
    pub(crate) operation: Operation,
    /// The resource, as it was requested.
    pub(crate) resource: &'a Resource,
    /// The subresource, or empty.
    pub(crate) subresource: &'a str,
    /// The namespace, or empty.
    pub(crate) namespace: &'a str,
    /// The object's name; empty while it is not yet generated.
    pub(crate) name: &'a str,
    /// The user who writes.
    pub(crate) user: &'a UserInfo,
    /// The object as it is before an update or a deletion.
    pub(crate) old: Option<&'a Value>,
    /// The operation's options as an object: `CreateOptions`, `UpdateOptions`, `PatchOptions`, `DeleteOptions`.
    pub(crate) options: &'a Value,
    /// Whether nothing will be stored: a plugin then has no effects either.
    pub(crate) dry_run: bool,
    /// Collects warnings for the client.
    pub(crate) warnings: &'a Warnings,
}

impl<'a> Review<'a> {
    /// A review of one of the registry's writes; `old` is the object that is updated or deleted.
    pub(crate) fn new(
        write: &'a Write<'_>,
        operation: Operation,
        name: &'a str,
        old: Option<&'a Value>,
    ) -> Self {
        Self {
            operation,
            resource: &write.cx.requested,
            subresource: write.subresource,
            namespace: write.namespace,
            name,
            user: write.user,
            old,
            options: write.options,
            dry_run: write.dry_run,
            warnings: write.warnings,
        }
    }

    /// Whether a core resource itself (no subresource) is reviewed.
    fn is_core(&self, plural: &str) -> bool {
        self.resource.is_core(plural) && self.subresource.is_empty()
    }

    /// 403 with a reason.
    fn forbid(&self, why: &str) -> Status {
        Status::forbidden(self.resource, self.name, why)
    }
}

/// One admission plugin.
#[async_trait]
pub(crate) trait Plugin: Send + Sync {
    /// Completes the object, or refuses it.
    async fn admit(&self, _review: &Review<'_>, _object: &mut Value) -> Result<(), Status> {
        Ok(())
    }

    /// Refuses the object as it will be stored; a deletion has none.
    async fn validate(&self, _review: &Review<'_>, _object: Option<&Value>) -> Result<(), Status> {
        Ok(())
    }
}

/// The plugins, in their order. The default has none and admits everything: it is for the objects that a server writes
/// while it starts, when the pods of webhooks may not run yet.
#[derive(Default)]
pub(crate) struct Admission {
    is_wasm: Option<IsWasm>,
    plugins: Vec<Box<dyn Plugin>>,
    configured: Option<DynamicAdmission>,
    settings: Option<SettingsHash>,
    /// The objects, for decisions of the registry.
    pub(crate) objects: Option<ObjectReader>,
}

/// What the plugins need of the server's configuration.
pub(crate) struct AdmissionConfig<'a> {
    pub(crate) ranges: &'a ServiceRanges,
    pub(crate) is_wasm: Option<IsWasm>,
    /// A secret that all servers share.
    pub(crate) seed: &'a [u8],
}

/// The admission that users configure with objects.
struct DynamicAdmission {
    /// Admission policies, which run after the plugins and before the webhooks.
    policies: Policies,
    /// Asked after the plugins that complete or refuse objects, and before what counts them.
    webhooks: Webhooks,
    quota: resource_quota::ResourceQuota,
}

impl Admission {
    /// The plugins of this server.
    pub(crate) fn new(
        objects: &ObjectReader,
        storage: &Arc<dyn Storage>,
        roles: &Arc<Roles>,
        authorizer: &Arc<dyn Authorizer>,
        client: &WebhookClient,
        config: AdmissionConfig<'_>,
    ) -> Self {
        let AdmissionConfig { ranges, is_wasm, seed } = config;
        Self {
            settings: Some(SettingsHash::new(objects.clone(), seed)),
            is_wasm: is_wasm.clone(),
            objects: Some(objects.clone()),
            configured: Some(DynamicAdmission {
                policies: Policies::new(objects.clone(), Arc::clone(authorizer)),
                webhooks: Webhooks::new(objects.clone(), client.clone(), Arc::clone(authorizer)),
                quota: resource_quota::ResourceQuota::new(objects.clone(), Arc::clone(storage)),
            }),
            plugins: vec![
                Box::new(namespace_lifecycle::NamespaceLifecycle::new(objects.clone())),
                Box::new(owner_references::DistinctOwners),
                Box::new(node_taint::TaintNewNodes),
                Box::new(manual_job::MarkManualJobs),
                Box::new(service_account::ServiceAccount::new(objects.clone())),
                Box::new(limit_ranger::LimitRanger::new(objects.clone())),
                Box::new(priority::Priority::new(objects.clone())),
                Box::new(runtime_class::RuntimeClass::new(objects.clone())),
                Box::new(default_tolerations::DefaultTolerationSeconds),
                Box::new(default_ingress_class::DefaultIngressClass::new(objects.clone())),
                Box::new(default_storage_class::DefaultStorageClass::new(objects.clone())),
                Box::new(storage_protection::StorageProtection),
                Box::new(claim_resize::ClaimResize::new(objects.clone())),
                Box::new(node_restriction::NodeRestriction::new(objects.clone())),
                Box::new(assigned_labels::AssignedLabels(Arc::clone(storage))),
                Box::new(sites::Sites(objects.clone())),
                Box::new(pod_cidrs::OwnPodCidrs { objects: objects.clone(), storage: Arc::clone(storage) }),
                Box::new(certificate_request::CertificateRequest::new(Arc::clone(roles))),
                Box::new(pod_security::PodSecurity::new(objects.clone())),
                Box::new(shared_processes::SharedProcesses(is_wasm)),
                Box::new(site_view::ReadOnlySites),
                Box::new(windows::ValidWindows),
                Box::new(role_escalation::RoleEscalation::new(Arc::clone(roles), objects.clone())),
                Box::new(service_ranges::UsedRanges::new(objects.clone(), ranges.clone())),
                Box::new(ParamRights::new(objects.clone(), Arc::clone(authorizer))),
            ],
        }
    }

    /// Runs the mutating admission.
    pub(crate) async fn admit(&self, review: &Review<'_>, object: &mut Value) -> Result<(), Status> {
        self.mutate(review, object).await?;
        let Some(settings) = &self.settings else { return Ok(()) };
        settings.admit(review, object).await
    }

    /// Runs first the plugins, then the mutating policies and webhooks. If policies or
    /// webhooks changed the object, the plugins run again, and then the policies and webhooks whose
    /// `reinvocationPolicy` asks for it.
    async fn mutate(&self, review: &Review<'_>, object: &mut Value) -> Result<(), Status> {
        self.complete(review, object).await?;
        let Some(DynamicAdmission { policies, webhooks, .. }) = &self.configured else { return Ok(()) };
        let mut by_policies = policies.mutate(review, object).await?;
        let mut by_webhooks = webhooks.mutate(review, object).await?;
        if !by_policies.changed && !by_webhooks.changed {
            return Ok(());
        }
        let before = object.clone();
        self.complete(review, object).await?;
        let completed = *object != before;
        if completed || by_webhooks.changed {
            by_policies.changed_since();
        }
        if policies.mutate_again(by_policies, review, object).await? || completed {
            by_webhooks.changed_since();
        }
        webhooks.mutate_again(by_webhooks, review, object).await
    }

    async fn complete(&self, review: &Review<'_>, object: &mut Value) -> Result<(), Status> {
        for plugin in &self.plugins {
            plugin.admit(review, object).await?;
        }
        Ok(())
    }

    /// Reviews what is created through a subresource and not stored itself (a binding, a token request):
    /// plugins see it as the object.
    pub(crate) async fn review_request(
        &self,
        write: &Write<'_>,
        name: &str,
        request: &mut Value,
    ) -> Result<(), Status> {
        let review = Review::new(write, Operation::Create, name, None);
        self.admit(&review, request).await?;
        self.validate(&review, Some(request)).await
    }

    /// Runs policies and webhooks for a connection. They get its options (such as `PodExecOptions`) as the object.
    pub(crate) async fn connect(
        &self,
        write: &Write<'_>,
        name: &str,
        mut options: Value,
    ) -> Result<(), Status> {
        let review = Review::new(write, Operation::Connect, name, None);
        let Some(DynamicAdmission { policies, webhooks, .. }) = &self.configured else { return Ok(()) };
        // Changes that mutating webhooks make to the options have no effect on the connection.
        webhooks.mutate(&review, &mut options).await?;
        policies.validate(&review, Some(&options)).await?;
        webhooks.validate(&review, Some(&options)).await
    }

    /// Reviews a deletion. Policies and webhooks do not see one that an eviction causes: they saw the eviction.
    pub(crate) async fn deletion(&self, review: &Review<'_>) -> Result<(), Status> {
        if let Some(DynamicAdmission { webhooks, .. }) = &self.configured
            && review.subresource.is_empty()
        {
            webhooks.before_deletion(review).await?;
            return self.validate(review, None).await;
        }
        for plugin in &self.plugins {
            plugin.validate(review, None).await?;
        }
        Ok(())
    }

    /// Lets every plugin refuse the object.
    pub(crate) async fn validate(&self, review: &Review<'_>, object: Option<&Value>) -> Result<(), Status> {
        for plugin in &self.plugins {
            plugin.validate(review, object).await?;
        }
        let Some(DynamicAdmission { policies, webhooks, quota }) = &self.configured else { return Ok(()) };
        policies.validate(review, object).await?;
        webhooks.validate(review, object).await?;
        quota.validate(review, object).await
    }
}
