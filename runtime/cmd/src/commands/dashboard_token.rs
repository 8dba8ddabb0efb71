//! `sampan dashboard token`: makes a service account for a role, and prints a token for it. Deleting the account ends all
//! its tokens.

use std::process::ExitCode;
use std::time::Duration;

use http::Method;
use sampan_manifests::{Applier, ApplyError};
use serde_json::{Value, json};

use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::{print, print_notice};
use sampan_config::args::{ConnectionArgs, DashboardRole};
use sampan_dev::api_client::Retry;
use sampan_dev::clusters::select::Access;
use sampan_dev::clusters::target::Target;
use sampan_process::live::text;

const NAMESPACE: &str = "kube-system";
const RBAC: &str = "rbac.authorization.k8s.io";

pub(super) fn run(
    connection: ConnectionArgs,
    role: DashboardRole,
    duration: Duration,
) -> Result<ExitCode, CommandError> {
    let target = Target::select(Access::Change, connection)?;
    let (account, objects) = objects(role);
    let response = sampan_base::runtime::current_thread()?.block_on(async {
        let applier = Applier::new(target.client(Retry::WhenBusy)?, "sampan-dashboard");
        Box::pin(issue(&applier, &account, &objects, duration))
            .await
            .with_context(|| "failed to make a token".to_owned())
    })?;
    print_notice(&format!(
        "the token is valid until {}; 'sampan delete serviceaccount {account} -n {NAMESPACE}' ends all tokens of this role",
        text(&response, "/status/expirationTimestamp")
    ));
    print(&format!("{}\n", text(&response, "/status/token")));
    Ok(ExitCode::SUCCESS)
}

async fn issue(
    applier: &Applier,
    account: &str,
    objects: &[Value],
    duration: Duration,
) -> Result<Value, ApplyError> {
    for object in objects {
        applier.apply(object).await?;
    }
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "spec": {"expirationSeconds": duration.as_secs()},
    });
    let path = format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts/{account}/token");
    applier.request(Method::POST, &path, Some(&request)).await
}

/// The name of a role's account, and the objects that give it its rights.
fn objects(role: DashboardRole) -> (String, Vec<Value>) {
    let read = |group: &str, resources: &[&str]| json!({"apiGroups": [group], "resources": resources, "verbs": ["get", "list", "watch"]});
    let releases = read("sampan.dev", &["releases", "sitereleases"]);
    let upload = json!({"apiGroups": ["sampan.dev"], "resources": ["releases/bundle"], "verbs": ["create"]});
    let (name, rules, built_in) = match role {
        DashboardRole::Updater => ("updater", vec![releases, upload], None),
        DashboardRole::Viewer => {
            let machines = read("", &["nodes", "persistentvolumes"]);
            let usage = read("metrics.k8s.io", &["nodes", "pods"]);
            (
                "viewer",
                vec![
                    releases,
                    read("sampan.dev", &["sites", "plans", "snapshotschedules", "snapshotfiles"]),
                    machines,
                    usage,
                ],
                Some("view"),
            )
        }
        DashboardRole::Admin => ("admin", Vec::new(), Some("cluster-admin")),
    };
    let account = format!("dashboard-{name}");
    let own = format!("sampan:dashboard:{name}");
    let binding = |name: &str, role: &str| {
        json!({
            "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRoleBinding", "metadata": {"name": name},
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "ServiceAccount", "namespace": NAMESPACE, "name": account}],
        })
    };
    let mut objects = vec![
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": account, "namespace": NAMESPACE}}),
    ];
    if !rules.is_empty() {
        objects.push(json!({"apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRole", "metadata": {"name": own}, "rules": rules}));
        objects.push(binding(&own, &own));
    }
    objects.extend(built_in.map(|role| binding(&format!("{own}:{role}"), role)));
    (account, objects)
}
