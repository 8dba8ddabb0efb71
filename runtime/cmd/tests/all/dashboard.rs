//! The dashboard, and its proxy to the API. `ui/test.mjs` uses it in a real browser.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use sampan_manifests::Applier;
use serde_json::json;

use crate::cluster::{Cluster, TEST_TIMEOUT, sampan};
use crate::request::Request;

/// Sends a request, and returns the response's status and body.
async fn ask(url: &str, token: Option<&str>) -> (u16, String) {
    let mut request = Request::get(url);
    if let Some(token) = token {
        request = request.header("authorization", &format!("Bearer {token}"));
    }
    request.send().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dashboard_has_the_rights_of_the_kubeconfig_for_those_who_have_its_address() {
    let cluster = Cluster::start().await;
    let mut dashboard = sampan()
        .args(["dashboard", "--no-browser", "--kubeconfig"])
        .arg(cluster.data_dir().join("kubeconfig.yaml"))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(dashboard.stdout.take().unwrap()).lines();
    let line = lines.map_while(Result::ok).find(|line| line.contains("http://")).unwrap();
    let (page, token) = line.trim().split_once("#token=").unwrap();
    let api = page.replace("/ui/", "/api/v1/namespaces/default");
    let (code, text) = ask(page, None).await;
    assert!(code == 200 && text.contains("app.js"), "{code}: {text}");
    assert_eq!(ask(&api, None).await.0, 401);
    let wrong = "0".repeat(token.len());
    assert_eq!(ask(&api, Some(&wrong)).await.0, 401);
    let (code, text) = ask(&api, Some(token)).await;
    assert!(code == 200 && text.contains("\"Namespace\""), "{code}: {text}");
    let verdicts = format!("{page}readiness/core/v1/namespaces?fieldSelector=metadata.name%3Ddefault");
    assert_eq!(ask(&verdicts, None).await.0, 401);
    let (code, text) = ask(&verdicts, Some(token)).await;
    assert!(code == 200 && text.contains(r#""state":"Ready""#), "{code}: {text}");
    dashboard.kill().unwrap();
    dashboard.wait().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_has_the_page_where_it_is_asked_for() {
    for (flags, wanted) in [(&[][..], 401), (&["--ui"][..], 200)] {
        let cluster = Cluster::start_with(flags).await;
        let url = std::fs::read_to_string(cluster.data_dir().join("server")).unwrap();
        let (code, text) = ask(&format!("{}/ui/", url.trim()), None).await;
        assert_eq!(code, wanted, "{text}");
        assert_eq!(ask(&format!("{}/api/v1/pods", url.trim()), None).await.0, 401);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_gives_verdicts_only_about_what_the_user_may_list() {
    let cluster = Cluster::start_with(&["--ui"]).await;
    let api = Applier::new(cluster.client().await, "test");
    let rbac = "rbac.authorization.k8s.io";
    for object in [
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "viewer"}}),
        json!({"apiVersion": format!("{rbac}/v1"), "kind": "RoleBinding", "metadata": {"name": "viewer"},
            "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", "name": "view"},
            "subjects": [{"kind": "ServiceAccount", "name": "viewer", "namespace": "default"}]}),
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}},
                "spec": {"containers": [{"name": "c", "image": "none:1", "imagePullPolicy": "Never"}]}}}}),
    ] {
        api.apply(&object).await.unwrap();
    }
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let path = "/api/v1/namespaces/default/serviceaccounts/viewer/token";
    let issued = api.request(http::Method::POST, path, Some(&request)).await.unwrap();
    let token = issued["status"]["token"].as_str();
    let url = std::fs::read_to_string(cluster.data_dir().join("server")).unwrap();
    let verdicts = |rest: &str| format!("{}/ui/readiness/{rest}", url.trim());
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let (_, text) = ask(&verdicts("apps/v1/deployments/default"), token).await;
        if text.contains(r#""state":"Failed""#) && text.contains("ErrImageNeverPull") {
            break;
        }
        assert!(Instant::now() < deadline, "{text}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(ask(&verdicts("apps/v1/deployments/default"), None).await.0, 401);
    assert_eq!(ask(&verdicts("apps/v1/deployments"), token).await.0, 403);
    assert_eq!(ask(&verdicts("core/v1/secrets/default"), token).await.0, 403);
}
