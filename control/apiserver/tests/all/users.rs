//! Users without a client certificate: authentication by bootstrap tokens and by id tokens of an OpenID Connect
//! issuer.

use std::convert::Infallible;
use std::sync::Arc;

use http::{Method, Request, Response};
use rustls::ServerConfig;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use sampan_apiserver::{Body, OidcSettings, http1};
use sampan_store::MemoryStore;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::es256::SigningKey;
use crate::harness::{Cluster, TEST_TIMEOUT, cluster, cluster_with};

/// The status of a `TokenReview` for a token.
async fn review(c: &Cluster, token: &str) -> Value {
    let review = json!({"spec": {"token": token}});
    let answer = c.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await.expect(201);
    answer["status"].clone()
}

#[tokio::test]
async fn a_bootstrap_token_is_good_as_long_as_its_secret() {
    let c = cluster().await;
    let secrets = "/api/v1/namespaces/kube-system/secrets";
    let token = "abcdef.0123456789abcdef";
    assert_ne!(review(&c, token).await["authenticated"], true);
    let secret = json!({
        "metadata": {"name": "bootstrap-token-abcdef"},
        "type": "bootstrap.kubernetes.io/token",
        "stringData": {
            "token-id": "abcdef",
            "token-secret": "0123456789abcdef",
            "usage-bootstrap-authentication": "true",
            "auth-extra-groups": "system:bootstrappers:workers",
        },
    });
    c.post(secrets, &secret).await.expect(201);
    let status = review(&c, token).await;
    assert_eq!(status["authenticated"], true, "{status}");
    assert_eq!(status["user"]["username"], "system:bootstrap:abcdef");
    let groups = json!(["system:bootstrappers", "system:bootstrappers:workers", "system:authenticated"]);
    assert_eq!(status["user"]["groups"], groups);
    assert_ne!(review(&c, "abcdef.0123456789abcdee").await["authenticated"], true);
    c.delete(&format!("{secrets}/bootstrap-token-abcdef"), &Value::Null).await.expect(200);
    assert_ne!(review(&c, token).await["authenticated"], true);
}

/// An OpenID Connect issuer on the loopback address.
struct Issuer {
    url: String,
    certificate_pem: String,
    key: SigningKey,
}

impl Issuer {
    async fn start() -> Self {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let secret = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()));
        let provider = Arc::new(sampan_http::tls::provider());
        let config =
            ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let config =
            config.with_no_client_auth().with_single_cert(vec![made.cert.der().clone()], secret).unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}/realm", listener.local_addr().unwrap());
        let key = SigningKey::generate();
        let keys = json!({"keys": [key.jwk()]});
        let document = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                let Ok(connection) = acceptor.accept(connection).await else { continue };
                let (keys, document) = (keys.to_string(), document.to_string());
                let service = tower::service_fn(move |request: Request<Body>| {
                    let answer = match request.uri().path() {
                        "/realm/keys" => keys.clone(),
                        "/realm/.well-known/openid-configuration" => document.clone(),
                        other => panic!("asked for {other}"),
                    };
                    std::future::ready(Ok::<_, Infallible>(Response::new(Body::from(answer))))
                });
                http1::serve(connection, service).await;
            }
        });
        Self { url, certificate_pem: made.cert.pem(), key }
    }

    fn token(&self, claims: &Value) -> String {
        let mut all = json!({"iss": self.url, "aud": "cluster", "sub": "jane", "exp": 4_102_444_800_i64});
        all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        self.key.sign(&all)
    }
}

#[tokio::test]
async fn id_tokens_of_the_configured_issuer_name_users_and_their_groups() {
    let issuer = Issuer::start().await;
    let directory = tempfile::tempdir().unwrap();
    let authorities = directory.path().join("ca.pem");
    std::fs::write(&authorities, &issuer.certificate_pem).unwrap();
    let settings = OidcSettings {
        issuer_url: issuer.url.clone(),
        client_id: "cluster".into(),
        username_claim: "sub".into(),
        username_prefix: Some("id:".into()),
        groups_claim: Some("groups".into()),
        groups_prefix: "id:".into(),
        required_claims: Vec::new(),
        signing_algorithms: vec!["ES256".into()],
        ca_file: Some(authorities),
    };
    let c = cluster_with(Arc::new(MemoryStore::new()), |config| config.oidc = Some(settings)).await;
    let status = review(&c, &issuer.token(&json!({"groups": ["devs"]}))).await;
    assert_eq!(status["authenticated"], true, "{status}");
    assert_eq!(status["user"]["username"], "id:jane");
    assert_eq!(status["user"]["groups"], json!(["id:devs", "system:authenticated"]));
    for wrong in
        [json!({"aud": "other"}), json!({"exp": 1000}), json!({"iss": "https://else"}), json!({"sub": ""})]
    {
        assert_ne!(review(&c, &issuer.token(&wrong)).await["authenticated"], true, "{wrong}");
    }
    let other = Issuer { key: SigningKey::generate(), ..issuer };
    assert_ne!(review(&c, &other.token(&json!({}))).await["authenticated"], true);
}

#[tokio::test]
async fn an_audit_policy_says_what_is_recorded() {
    let directory = tempfile::tempdir().unwrap();
    let [log, policy] = ["log", "policy.yaml"].map(|name| directory.path().join(name));
    let text = "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\nrules:\n\
        - level: RequestResponse\n  resources: [{group: \"\", resources: [configmaps]}]\n";
    std::fs::write(&policy, text).unwrap();
    let c = cluster_with(Arc::new(MemoryStore::new()), |config| {
        (config.audit, config.audit_policy) = (Some(log.clone()), Some(policy));
    })
    .await;
    c.get("/version").await.expect(200);
    c.ask(Method::GET, "/api/v1/nodes", &[], "").await.expect(200);
    c.config_map("a", json!({"b": "c"})).await;
    let deadline = std::time::Instant::now() + TEST_TIMEOUT;
    let lines = loop {
        let text = std::fs::read_to_string(&log).unwrap();
        if text.ends_with('\n') {
            break text;
        }
        assert!(std::time::Instant::now() < deadline, "nothing is recorded");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    };
    let entries: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(entries.len(), 1, "{lines}");
    assert_eq!(entries[0]["level"], "RequestResponse");
    assert_eq!(entries[0]["requestObject"]["metadata"]["labels"]["b"], "c");
    assert!(entries[0]["responseObject"]["metadata"]["uid"].is_string());
}
