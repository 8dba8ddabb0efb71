//! Admission webhooks: real ones, over TLS, on this machine's loopback and behind a service.

use std::convert::Infallible;
use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use sampan_apiserver::{Body, NodeConnector, NodeError, http1};
use sampan_store::MemoryStore;
use sampan_streaming::upgrade;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::harness::{Cluster, cluster, cluster_with};

const MUTATING: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
const VALIDATING: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// What a webhook answers to a request.
type WebhookHandler = dyn Fn(&Value) -> Value + Send + Sync;

/// A webhook.
#[derive(Clone)]
pub(crate) struct Hook {
    acceptor: TlsAcceptor,
    /// Its certificate, as configurations have it.
    pub(crate) bundle: String,
    judge: Arc<WebhookHandler>,
    /// What it was asked.
    pub(crate) asked: Arc<Mutex<Vec<Value>>>,
}

impl Hook {
    pub(crate) fn new(name: &str, judge: impl Fn(&Value) -> Value + Send + Sync + 'static) -> Self {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()));
        let provider = Arc::new(sampan_http::tls::provider());
        let config =
            ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let config =
            config.with_no_client_auth().with_single_cert(vec![made.cert.der().clone()], key).unwrap();
        Self {
            acceptor: TlsAcceptor::from(Arc::new(config)),
            bundle: STANDARD.encode(made.cert.pem()),
            judge: Arc::new(judge),
            asked: Arc::default(),
        }
    }

    pub(crate) async fn serve<C: AsyncRead + AsyncWrite + Send + Unpin + 'static>(self, connection: C) {
        let Ok(connection) = self.acceptor.accept(connection).await else { return };
        let service = tower::service_fn(move |request: Request<Body>| {
            let hook = self.clone();
            async move {
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let review: Value = serde_json::from_slice(&body).unwrap();
                let mut response = (hook.judge)(&review["request"]);
                response["uid"] = review["request"]["uid"].clone();
                hook.asked.lock().push(review["request"].clone());
                let answer =
                    json!({"kind": review["kind"], "apiVersion": review["apiVersion"], "response": response});
                Ok::<_, Infallible>(Response::new(Body::from(answer.to_string())))
            }
        });
        http1::serve(connection, service).await;
    }

    /// Listens on the loopback; the URL.
    pub(crate) async fn listen(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let hook = self.clone();
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                tokio::spawn(hook.clone().serve(connection));
            }
        });
        format!("https://{address}/judge")
    }

    pub(crate) fn client(&self, url: &str) -> Value {
        json!({"url": url, "caBundle": self.bundle})
    }
}

fn configuration(name: &str, client: &Value, more: &Value) -> Value {
    let mut webhook = json!({
        "name": format!("{name}.example.com"), "clientConfig": client, "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
        "rules": [{"operations": ["CREATE", "UPDATE", "DELETE"], "apiGroups": [""], "apiVersions": ["v1"],
            "resources": ["configmaps"]}],
    });
    for (field, value) in more.as_object().into_iter().flatten() {
        webhook[field] = value.clone();
    }
    json!({"metadata": {"name": name}, "webhooks": [webhook]})
}

fn patch(operations: &Value) -> Value {
    json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(operations.to_string())})
}

/// Creates a configuration, and waits until the server acts on it.
async fn configure(cluster: &Cluster, path: &str, configuration: &Value) -> Value {
    let made = cluster.post(path, configuration).await.expect(201);
    // A list is as new as the store, and so is the cache that it comes from.
    cluster.get(path).await.expect(200);
    made
}

fn map(name: &str, data: &Value) -> Value {
    json!({"metadata": {"name": name}, "data": data})
}

#[tokio::test]
async fn webhooks_change_and_refuse_objects() {
    let cluster = cluster().await;
    let adds =
        Hook::new("127.0.0.1", |_| patch(&json!([{"op": "add", "path": "/data/added", "value": "yes"}])));
    let judges = Hook::new("127.0.0.1", |request| {
        let bad = request["object"]["data"]["bad"].is_string();
        json!({"allowed": !bad, "status": {"message": "it is bad", "code": 403}, "warnings": ["geprüft"]})
    });
    let (one, other) = (adds.listen().await, judges.listen().await);
    let made = configure(&cluster, MUTATING, &configuration("adds", &adds.client(&one), &json!({}))).await;
    let webhook = &made["webhooks"][0];
    assert_eq!((&webhook["failurePolicy"], &webhook["timeoutSeconds"]), (&json!("Fail"), &json!(10)));
    configure(&cluster, VALIDATING, &configuration("judges", &judges.client(&other), &json!({}))).await;

    let answer = cluster.post(MAPS, &map("a", &json!({"k": "v"}))).await;
    assert_eq!(answer.expect(201)["data"], json!({"added": "yes", "k": "v"}));
    assert_eq!(answer.warnings(), ["299 - \"geprüft\""]);
    let refused = cluster.post(MAPS, &map("b", &json!({"bad": "x"}))).await;
    assert_eq!(
        refused.refusal(403, ""),
        "admission webhook \"judges.example.com\" denied the request: it is bad"
    );
    cluster.delete(&format!("{MAPS}/a"), &json!(null)).await.expect(200);

    let asked = judges.asked.lock().clone();
    let brief: Vec<Value> = asked
        .iter()
        .map(|r| {
            json!([
                r["operation"],
                r["name"],
                r["namespace"],
                r["object"]["data"]["added"],
                r["oldObject"]["data"]["k"]
            ])
        })
        .collect();
    assert_eq!(
        brief,
        [
            json!(["CREATE", "a", "default", "yes", null]),
            json!(["CREATE", "b", "default", "yes", null]),
            json!(["DELETE", "a", "default", null, "v"]),
        ]
    );
    assert_eq!(asked[0]["kind"], json!({"group": "", "version": "v1", "kind": "ConfigMap"}));
    assert_eq!(asked[0]["userInfo"]["username"], "test-admin");
    assert_eq!(asked[0]["options"]["kind"], "CreateOptions");
}

#[tokio::test]
async fn webhooks_are_asked_about_what_they_select() {
    let cluster = cluster().await;
    let hook = Hook::new("127.0.0.1", |_| json!({"allowed": true}));
    let url = hook.listen().await;
    let selective = json!({"objectSelector": {"matchLabels": {"ask": "yes"}},
        "namespaceSelector": {"matchExpressions": [
            {"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kube-system"]}]}});
    configure(&cluster, VALIDATING, &configuration("selects", &hook.client(&url), &selective)).await;
    let labelled = |name: &str| json!({"metadata": {"name": name, "labels": {"ask": "yes"}}});
    cluster.post(MAPS, &labelled("a")).await.expect(201);
    cluster.post(MAPS, &map("b", &json!({}))).await.expect(201);
    cluster.post("/api/v1/namespaces/kube-system/configmaps", &labelled("c")).await.expect(201);
    cluster.post(&format!("{MAPS}?dryRun=All"), &labelled("d")).await.expect(201);
    let asked = hook.asked.lock().clone();
    let names: Vec<Value> = asked.iter().map(|request| json!([request["name"], request["dryRun"]])).collect();
    assert_eq!(names, [json!(["a", false]), json!(["d", true])]);
}

#[tokio::test]
async fn a_webhook_that_does_not_answer_stops_writes_unless_it_may_fail() {
    let cluster = cluster().await;
    let hook = Hook::new("127.0.0.1", |_| json!({"allowed": true}));
    // Its certificate is for another name.
    let other = Hook::new("elsewhere.example.com", |_| json!({"allowed": true}));
    let url = other.listen().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = format!("https://{}/", listener.local_addr().unwrap());
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    for (policy, code) in [("Ignore", 201), ("Fail", 500)] {
        let name = policy.to_lowercase();
        let client = if policy == "Fail" { other.client(&url) } else { hook.client(&silent) };
        let made = configuration(&name, &client, &json!({"failurePolicy": policy, "timeoutSeconds": 5}));
        configure(&cluster, VALIDATING, &made).await;
        let answer = cluster.post(MAPS, &map(&name, &json!({}))).await;
        assert_eq!(answer.code.as_u16(), code, "{}", String::from_utf8_lossy(&answer.text));
        if code == 500 {
            assert_eq!(answer.json()["details"]["causes"][0]["reason"], "WebhookCallFailed");
            let why = answer.refusal(500, "InternalError");
            let begin = "Internal error occurred: failed calling webhook \"fail.example.com\": failed to call webhook: Post ";
            assert!(why.starts_with(begin), "{why}");
        }
    }
    // No webhook is called for the configuration itself.
    cluster.delete(&format!("{VALIDATING}/fail"), &json!(null)).await.expect(200);
}

#[tokio::test]
async fn webhooks_see_what_later_ones_changed_if_they_want_to() {
    let cluster = cluster().await;
    let counts = Hook::new("127.0.0.1", |request| {
        let count = request["object"]["data"].as_object().map_or(0, serde_json::Map::len);
        patch(&json!([{"op": "add", "path": "/metadata/labels", "value": {"count": count.to_string()}}]))
    });
    let adds =
        Hook::new("127.0.0.1", |_| patch(&json!([{"op": "add", "path": "/data/added", "value": "yes"}])));
    let (one, other) = (counts.listen().await, adds.listen().await);
    let again = json!({"reinvocationPolicy": "IfNeeded"});
    configure(&cluster, MUTATING, &configuration("a-counts", &counts.client(&one), &again)).await;
    configure(&cluster, MUTATING, &configuration("b-adds", &adds.client(&other), &json!({}))).await;
    let made = cluster.post(MAPS, &map("a", &json!({"k": "v"}))).await.expect(201);
    assert_eq!(made["metadata"]["labels"]["count"], "2");
    assert_eq!((counts.asked.lock().len(), adds.asked.lock().len()), (2, 1));
}

/// A node whose pod is a webhook.
struct Node(Hook);

#[async_trait]
impl NodeConnector for Node {
    async fn request(&self, _node: &str, request: Request<Body>) -> Result<Response<Body>, NodeError> {
        let hook = self.0.clone();
        let kubelet = tower::service_fn(move |mut request: Request<Body>| {
            let hook = hook.clone();
            async move {
                assert!(request.uri().path().ends_with("/default/hook/8443"), "{}", request.uri());
                tokio::spawn(async move {
                    let connection = hyper::upgrade::on(&mut request).await.unwrap();
                    hook.serve(TokioIo::new(connection)).await;
                });
                Ok::<_, Infallible>(upgrade::switching(HeaderValue::from_static("tcp")))
            }
        });
        Ok(http1::through_a_pipe(request, kubelet).await.unwrap())
    }
}

#[tokio::test]
async fn a_webhook_can_be_a_service_of_the_cluster() {
    let hook = Hook::new("judge.default.svc", |_| json!({"allowed": false, "status": {"message": "no"}}));
    let node = Arc::new(Node(hook.clone()));
    let cluster = cluster_with(Arc::new(MemoryStore::new()), |config| config.nodes = Some(node)).await;
    let service =
        json!({"service": {"name": "judge", "namespace": "default", "path": "/x"}, "caBundle": hook.bundle});
    configure(&cluster, VALIDATING, &configuration("service", &service, &json!({}))).await;
    let refused = cluster.post(MAPS, &map("a", &json!({}))).await.refusal(500, "InternalError");
    assert!(refused.ends_with("service \"judge\" not found"), "{refused}");

    cluster.service_account().await;
    let pod = json!({"metadata": {"name": "hook"},
        "spec": {"nodeName": "n", "containers": [{"name": "a", "image": "i"}]}});
    cluster.post("/api/v1/namespaces/default/pods", &pod).await.expect(201);
    let service =
        json!({"metadata": {"name": "judge"}, "spec": {"ports": [{"port": 443, "targetPort": 8443}]}});
    cluster.post("/api/v1/namespaces/default/services", &service).await.expect(201);
    let endpoints = json!({"metadata": {"name": "judge"}, "subsets": [{"ports": [{"port": 8443}],
        "addresses": [{"ip": "10.42.0.9", "targetRef": {"kind": "Pod", "name": "hook", "namespace": "default"}}]}]});
    cluster.post("/api/v1/namespaces/default/endpoints", &endpoints).await.expect(201);
    assert_eq!(
        cluster.post(MAPS, &map("a", &json!({}))).await.refusal(400, ""),
        "admission webhook \"service.example.com\" denied the request: no"
    );
}

#[tokio::test]
async fn a_service_without_pods_leads_to_a_webhook_on_this_machine() {
    let hook = Hook::new("judge.default.svc", |_| json!({"allowed": false, "status": {"message": "no"}}));
    let port = hook.listen().await.parse::<http::Uri>().unwrap().port_u16().unwrap();
    let slice = json!({"metadata": {"name": "any", "labels": {"kubernetes.io/service-name": "judge"}},
        "addressType": "IPv4", "ports": [{"port": port}], "endpoints": [{"addresses": ["127.0.0.1"]}]});
    for (spec, service_port, slice) in [
        (json!({"ports": [{"port": 443}]}), 443, Some(slice)),
        (json!({"type": "ExternalName", "externalName": "localhost"}), port, None),
    ] {
        let cluster = cluster().await;
        let service = json!({"metadata": {"name": "judge"}, "spec": spec});
        cluster.post("/api/v1/namespaces/default/services", &service).await.expect(201);
        if let Some(slice) = slice {
            cluster
                .post("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", &slice)
                .await
                .expect(201);
        }
        let service = json!({"name": "judge", "namespace": "default", "port": service_port});
        let client = json!({"service": service, "caBundle": hook.bundle});
        configure(&cluster, VALIDATING, &configuration("service", &client, &json!({}))).await;
        assert_eq!(
            cluster.post(MAPS, &map("a", &json!({}))).await.refusal(400, ""),
            "admission webhook \"service.example.com\" denied the request: no"
        );
    }
}

#[tokio::test]
async fn webhooks_are_asked_about_scales_and_connections() {
    let cluster = cluster().await;
    let hook = Hook::new("127.0.0.1", |request| {
        let many = request["object"]["spec"]["replicas"].as_i64().is_some_and(|count| count > 3);
        json!({"allowed": !many && request["operation"] != "CONNECT", "status": {"message": "no", "code": 403}})
    });
    let url = hook.listen().await;
    let rule = |operation: &str, group: &str, resource: &str| json!({"operations": [operation], "apiGroups": [group], "apiVersions": ["v1"], "resources": [resource]});
    let rules =
        json!({"rules": [rule("UPDATE", "apps", "deployments/scale"), rule("CONNECT", "", "pods/attach")]});
    let made = configuration("judges", &hook.client(&url), &rules);
    configure(&cluster, VALIDATING, &made).await;

    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "main", "image": "i"}]}});
    let deployment = json!({"metadata": {"name": "web"}, "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}});
    let path = "/apis/apps/v1/namespaces/default/deployments";
    cluster.post(path, &deployment).await.expect(201);
    for (replicas, code) in [(2, 200), (5, 403)] {
        let change = json!({"spec": {"replicas": replicas}});
        cluster.patch(&format!("{path}/web/scale"), "merge-patch", &change).await.expect(code);
    }
    cluster.service_account().await;
    cluster.pod("a").await;
    let attach = "/api/v1/namespaces/default/pods/a/attach?stdin=true&container=main";
    let refused = cluster.post(attach, &Value::Null).await.refusal(403, "");
    assert_eq!(refused, "admission webhook \"judges.example.com\" denied the request: no");

    let asked = hook.asked.lock().clone();
    assert_eq!(asked[0]["object"]["kind"], "Scale");
    assert_eq!(
        (&asked[0]["subResource"], &asked[0]["oldObject"]["spec"]["replicas"]),
        (&json!("scale"), &json!(1))
    );
    assert_eq!(
        asked[2]["object"],
        json!({"kind": "PodAttachOptions", "apiVersion": "v1", "stdin": true, "stdout": true, "stderr": true, "container": "main"})
    );
}

#[tokio::test]
async fn webhooks_see_patches_deletions_and_evictions_as_kubernetes_shows_them() {
    let c = cluster().await;
    c.service_account().await;
    c.pod("a").await;
    c.pod("b").await;
    let hook = Hook::new("127.0.0.1", |_| json!({"allowed": true}));
    let rules = json!({"rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["pods/*"]}]});
    configure(&c, MUTATING, &configuration("all", &hook.client(&hook.listen().await), &rules)).await;
    let pods = "/api/v1/namespaces/default/pods";
    c.patch(&format!("{pods}/a"), "merge-patch", &json!({})).await.expect(200);
    c.delete(&format!("{pods}/a"), &Value::Null).await.expect(200);
    c.post(&format!("{pods}/b/eviction"), &json!({"metadata": {"name": "b"}})).await.expect(201);
    let seen: Value = hook.asked.lock().iter().map(|r| json!([r["operation"], r["kind"]["group"]])).collect();
    assert_eq!(seen, json!([["UPDATE", ""], ["DELETE", ""], ["CREATE", "policy"]]));
    assert_eq!(hook.asked.lock()[0]["options"]["kind"], "UpdateOptions");
}
