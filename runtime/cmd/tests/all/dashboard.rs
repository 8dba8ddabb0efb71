//! The dashboard, and its proxy to the API. `ui/test.mjs` uses it in a real browser.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use crate::cluster::{Cluster, sampan};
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
