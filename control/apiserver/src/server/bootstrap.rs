//! Creates the objects that every cluster has from the start: the system's namespaces and priority classes, the
//! default roles, the address range of services, and the default flow schemas and priority levels.

use futures::future::try_join_all;
use ipnet::IpNet;
use sampan_api::meta::ObjectMeta;
use sampan_api::scheme;
use sampan_api::status::Status;
use serde_json::{Value, json};

use crate::admission::{Admission, Author};
use crate::auth::rbac::defaults;
use crate::state::ServerState;
use sampan_kinds::priority_class::SYSTEM;
use sampan_kinds::strategy::Part;
use sampan_kinds::validation::view::set;
use sampan_kinds::{api_service, flow_control, service_range};

/// Between two tries while the store does not take writes.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(200);
const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];
const FLOW_CONTROL: &str = "flowcontrol.apiserver.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";
const SCHEDULING: &str = "scheduling.k8s.io";

/// Makes what is missing.
pub(super) async fn run(state: &ServerState, services: &[IpNet]) -> Result<(), Status> {
    let namespace = |name| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    let class = |(name, value, description): (&str, i64, &str)| json!({"metadata": {"name": name}, "value": value, "description": description});
    let range = json!({"metadata": {"name": service_range::DEFAULT}, "spec": {"cidrs": services.iter().map(IpNet::to_string).collect::<Vec<_>>()}});
    tokio::try_join!(
        make(state, "", "namespaces", NAMESPACES.map(namespace).to_vec()),
        make(state, SCHEDULING, "priorityclasses", SYSTEM.map(class).to_vec()),
        make(state, "networking.k8s.io", "servicecidrs", vec![range]),
        make(state, FLOW_CONTROL, "prioritylevelconfigurations", flow_control::levels()),
        make(state, "apiregistration.k8s.io", "apiservices", api_service::local()),
        make(state, FLOW_CONTROL, "flowschemas", flow_control::schemas()),
        make(state, RBAC, "clusterroles", defaults::cluster_roles()),
        make(state, RBAC, "clusterrolebindings", defaults::cluster_role_bindings()),
    )?;
    // These need their namespace.
    tokio::try_join!(
        make(state, RBAC, "roles", defaults::system_roles()),
        make(state, RBAC, "rolebindings", defaults::system_role_bindings()),
    )?;
    Ok(())
}

/// Makes those of these objects of one kind that are missing, all at once: they share their way to the disk.
/// Roles and bindings that exist get what they lack. Objects of a namespace are in `kube-system`.
async fn make(state: &ServerState, group: &str, plural: &str, objects: Vec<Value>) -> Result<(), Status> {
    let catalog = state.catalog();
    let resource = scheme::by_gvr(group, "v1", plural).ok_or_else(Status::no_such_resource)?;
    let registry = catalog.registry(resource).ok_or_else(Status::no_such_resource)?;
    let (author, admission) = (Author::new("CreateOptions"), Admission::default());
    let mut write = author.write(&admission, resource, Part::Main);
    write.namespace = if resource.namespaced { "kube-system" } else { "" };
    let made = objects.into_iter().map(|mut object| {
        let write = &write;
        async move {
            let name = ObjectMeta::of(&object).name().to_owned();
            let mut key = name.clone();
            if resource.namespaced {
                set(&mut object, &["metadata", "namespace"], write.namespace.into());
                key = format!("{}/{name}", write.namespace);
            }
            if let Some(stored) = registry.cacher().get(&key) {
                let reconciled = |stored: &Value| defaults::reconcile(stored, &object);
                let change = |stored: &Value| Ok(reconciled(stored).unwrap_or_else(|| stored.clone()));
                if group == RBAC
                    && reconciled(&stored.to_value(None, stored.revision())).is_some()
                    && let Err(status) = registry.modify(write, &name, &change).await
                {
                    tracing::warn!(%status, "failed to reconcile the defaults of {plural}/{name}; retrying at the next start");
                }
                return Ok(());
            }
            sampan_kinds::complete(resource, &mut object);
            loop {
                match registry.create(write, object.clone()).await {
                    // Another server may be creating them, or there is no leader at the moment.
                    Err(status) if status.code == 503 => tokio::time::sleep(PAUSE).await,
                    Err(status) if status.reason != "AlreadyExists" => return Err(status),
                    _ => return Ok(()),
                }
            }
        }
    });
    try_join_all(made).await.map(drop)
}
