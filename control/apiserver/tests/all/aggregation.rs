//! Aggregated APIs: groups that another server serves.

use std::convert::Infallible;
use std::sync::Arc;

use async_trait::async_trait;
use http::{HeaderValue, Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use sampan_apiserver::{Body, NodeConnector, NodeError, UserInfo, http1};
use sampan_store::MemoryStore;
use sampan_streaming::upgrade;
use serde_json::{Value, json};
use tokio_rustls::TlsAcceptor;

use crate::harness::{Cluster, TEST_TIMEOUT, cluster_with};

/// A node with a pod that serves an API. The pod accepts only clients with a certificate of the front proxy.
#[derive(Default)]
struct Node {
    acceptor: Mutex<Option<TlsAcceptor>>,
    /// The requests that the pod received: user and path.
    asked: Arc<Mutex<Vec<(String, String)>>>,
}

fn answer(request: &Request<Body>) -> Value {
    match request.uri().path() {
        "/apis/fruits.example.com/v1" => json!({"kind": "APIResourceList", "apiVersion": "v1", "resources": [
            {"name": "apples", "singularName": "apple", "namespaced": true, "kind": "Apple", "verbs": ["get", "list"]}]}),
        path => json!({"kind": "Apple", "path": path}),
    }
}

#[async_trait]
impl NodeConnector for Node {
    async fn request(&self, _node: &str, request: Request<Body>) -> Result<Response<Body>, NodeError> {
        let (acceptor, asked) = (self.acceptor.lock().clone().unwrap(), Arc::clone(&self.asked));
        let kubelet = tower::service_fn(move |mut request: Request<Body>| {
            let (acceptor, asked) = (acceptor.clone(), Arc::clone(&asked));
            async move {
                tokio::spawn(async move {
                    let connection = hyper::upgrade::on(&mut request).await.unwrap();
                    let Ok(connection) = acceptor.accept(TokioIo::new(connection)).await else { return };
                    let api = tower::service_fn(move |request: Request<Body>| {
                        let user = request.headers()["x-remote-user"].to_str().unwrap().to_owned();
                        asked.lock().push((user, request.uri().path().to_owned()));
                        let body = answer(&request).to_string();
                        async move { Ok::<_, Infallible>(Response::new(Body::from(body))) }
                    });
                    http1::serve(connection, api).await;
                });
                Ok::<_, Infallible>(upgrade::switching(HeaderValue::from_static("tcp")))
            }
        });
        Ok(http1::through_a_pipe(request, kubelet).await.unwrap())
    }
}

/// Waits until the object at a path fulfils a condition, and returns it.
async fn wait(cluster: &Cluster, path: &str, ready: impl Fn(&Value) -> bool) -> Value {
    let wait = async {
        loop {
            let answer = cluster.get(path).await;
            if answer.code == 200 && ready(&answer.json()) {
                return answer.json();
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, wait).await.expect("in time")
}

#[tokio::test]
async fn another_server_serves_a_group_for_the_users_of_this_one() {
    let node = Arc::new(Node::default());
    let connector = Arc::clone(&node) as Arc<dyn NodeConnector>;
    let cluster = cluster_with(Arc::new(MemoryStore::new()), |config| config.nodes = Some(connector)).await;
    let told = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let told = wait(&cluster, told, |_| true).await;
    assert_eq!(told["data"]["requestheader-allowed-names"], "[\"front-proxy-client\"]");

    // The pod trusts the user names in headers only from clients whose certificate this authority has signed.
    let authority = told["data"]["requestheader-client-ca-file"].as_str().unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()).unwrap();
    let made = rcgen::generate_simple_self_signed(["fruits.default.svc".to_owned()]).unwrap();
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()));
    let provider = Arc::new(sampan_http::tls::provider());
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build().unwrap();
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    *node.acceptor.lock() = Some(TlsAcceptor::from(Arc::new(config)));

    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    let local = cluster.get(&format!("{services}/v1beta1.metrics.k8s.io")).await.expect(200);
    assert_eq!(local["status"]["conditions"][0]["reason"], "Local");
    let bundle = {
        use base64::Engine as _;
        base64::engine::general_purpose::STANDARD.encode(made.cert.pem())
    };
    let service = json!({"metadata": {"name": "v1.fruits.example.com"}, "spec": {
        "group": "fruits.example.com", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 100,
        "caBundle": bundle, "service": {"namespace": "default", "name": "fruits"}}});
    cluster.post(services, &service).await.expect(201);
    let path = format!("{services}/v1.fruits.example.com");
    let reason = |object: &Value| object["status"]["conditions"][0]["reason"].clone();
    wait(&cluster, &path, |object| reason(object) == "ServiceNotFound").await;
    let apples = "/apis/fruits.example.com/v1/namespaces/default/apples/a";
    cluster.get(apples).await.refusal(503, "ServiceUnavailable");

    cluster.service_account().await;
    let pod = json!({"metadata": {"name": "fruits"},
        "spec": {"nodeName": "n", "containers": [{"name": "a", "image": "i"}]}});
    cluster.post("/api/v1/namespaces/default/pods", &pod).await.expect(201);
    let endpoints = json!({"metadata": {"name": "fruits"}, "subsets": [{"ports": [{"port": 8443}],
        "addresses": [{"ip": "10.42.0.9", "targetRef": {"kind": "Pod", "name": "fruits", "namespace": "default"}}]}]});
    cluster.post("/api/v1/namespaces/default/endpoints", &endpoints).await.expect(201);
    let service =
        json!({"metadata": {"name": "fruits"}, "spec": {"ports": [{"port": 443, "targetPort": 8443}]}});
    cluster.post("/api/v1/namespaces/default/services", &service).await.expect(201);
    wait(&cluster, &path, |object| reason(object) == "Passed").await;

    let answer = cluster.get(apples).await.expect(200);
    assert_eq!(answer, json!({"kind": "Apple", "path": apples}));
    assert!(node.asked.lock().contains(&("test-admin".to_owned(), apples.to_owned())));
    let groups = cluster.get("/apis").await.expect(200);
    assert!(groups["groups"].as_array().unwrap().iter().any(|group| group["name"] == "fruits.example.com"));
    // This server authorizes the request before it forwards it.
    cluster.acting_as(UserInfo::new("jane", [])).get(apples).await.refusal(403, "Forbidden");
}
