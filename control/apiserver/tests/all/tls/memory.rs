//! The server within a small memory budget, on a machine that can lend nothing.

use std::time::Duration;

use sampan_resources::{Budget, Consumer, Lease, Memory};
use sampan_store::MemoryStore;

use super::*;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn small() -> (Served, Budget) {
    let budget = Budget::new(8 << 20, Memory::default);
    let cluster = cluster_with(Arc::new(MemoryStore::new()), |config| config.budget = budget.clone()).await;
    (serve(cluster).await, budget)
}

fn map(name: &str, kib: usize) -> Value {
    json!({"metadata": {"name": name}, "data": {"text": "x".repeat(kib << 10)}})
}

async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, waiting).await.unwrap();
}

impl Served {
    async fn admin(&self, protocol: &str) -> Connection {
        self.connect(Some(&self.cluster.pki.admin()), protocol).await
    }

    /// Sends the beginning of a request, and then neither sends nor reads.
    async fn stall(&self, text: &str) -> tokio_rustls::client::TlsStream<TcpStream> {
        let pki = &self.cluster.pki;
        let mut stream = self.connect_tls(Some(&pki.admin()), "http/1.1", pki.ca_pem()).await;
        stream.write_all(text.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        stream
    }
}

impl Connection {
    async fn post(&mut self, media: &str, body: String) -> (StatusCode, String) {
        let request = Request::post(format!("https://localhost{MAPS}")).header("content-type", media);
        let request = request.body(Full::from(body)).unwrap();
        let response = match self {
            Self::One(sender) => sender.send_request(request).await,
            Self::Two(sender) => sender.send_request(request).await,
        };
        let (head, body) = response.unwrap().into_parts();
        (head.status, String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap())
    }
}

#[tokio::test]
async fn a_request_that_can_never_fit_is_refused_with_its_cause() {
    let (served, _) = small().await;
    let ten = |item: &str| [item; 10].join(",");
    let aliases = format!(
        "a: &a [{}]\nb: &b [{}]\nc: &c [{}]\nd: [{}]",
        ten("{x: 1}"),
        ten("*a"),
        ten("*b"),
        ten("*c")
    );
    for protocol in ["h2", "http/1.1"] {
        for (media, body) in
            [("application/json", map("large", 1000).to_string()), ("application/yaml", aliases.clone())]
        {
            let (code, text) = served.admin(protocol).await.post(media, body).await;
            assert_eq!(code, 507, "{text}");
            assert!(text.contains("the machine can spare"), "{text}");
        }
    }
}

#[tokio::test]
async fn concurrent_uploads_on_one_connection_take_turns_and_return_their_leases() {
    let (served, budget) = small().await;
    let Connection::Two(sender) = served.admin("h2").await else { panic!("not HTTP/2") };
    let uploads = (0..4).map(|number| {
        let mut connection = Connection::Two(sender.clone());
        async move { connection.post("application/json", map(&format!("m{number}"), 300).to_string()).await.0 }
    });
    assert_eq!(futures::future::join_all(uploads).await, [201; 4]);
    drop(sender);
    until(|| budget.leased(Consumer::Api) == 0).await;
}

#[tokio::test]
async fn small_requests_deletions_and_components_go_on_without_any_budget() {
    let (served, budget) = small().await;
    served.cluster.post(MAPS, &map("large", 1000)).await.expect(201);
    let mut all: Lease = budget.share(Consumer::Files).empty_lease();
    all.set(budget.capacity());
    let mut admin = served.admin("http/1.1").await;
    assert_eq!(admin.get("/readyz", &[]).await.0, 200);
    assert_eq!(admin.post("application/json", map("small", 1).to_string()).await.0, 201);
    let refused = served.admin("h2").await.send(Method::GET, &format!("{MAPS}?watch=1"), &[]).await;
    assert!(refused.status() == 429 && refused.headers().contains_key("retry-after"));
    assert_eq!(admin.send(Method::DELETE, &format!("{MAPS}/large"), &[]).await.status(), 200);
}

#[tokio::test]
async fn stalled_uploads_and_readers_lose_their_connections_to_a_client_that_needs_the_memory() {
    let (served, budget) = small().await;
    for number in 0..12 {
        served.cluster.post(MAPS, &map(&format!("m{number}"), 300)).await.expect(201);
    }
    let upload =
        format!("POST {MAPS} HTTP/1.1\r\nHost: a\r\nContent-Length: 900000\r\n\r\n{}", " ".repeat(20_000));
    let list = format!("GET {MAPS} HTTP/1.1\r\nHost: a\r\n\r\n");
    let mut stalled = [served.stall(&upload).await, served.stall(&list).await];
    until(|| budget.leased(Consumer::Api) > 1_700_000).await;
    let (code, text) =
        served.admin("h2").await.post("application/json", map("wanted", 450).to_string()).await;
    assert_eq!(code, 201, "{text}");
    until(|| budget.leased(Consumer::Api) < 1_700_000).await;
    let mut rest = Vec::new();
    drop(stalled[0].read_to_end(&mut rest).await);
    // The response to the cut upload races with the end of its connection.
    let rest = String::from_utf8_lossy(&rest);
    assert!(rest.is_empty() || rest.contains("failed to read the request body"), "{rest}");
}

#[tokio::test]
async fn leaked_connections_make_way_for_a_watch() {
    let (served, _) = small().await;
    let mut leaked = Vec::new();
    for _ in 0..140 {
        leaked.push(served.connect(None, "http/1.1").await);
    }
    let is_closed = |leak: &Connection| matches!(leak, Connection::One(sender) if sender.is_closed());
    until(|| leaked.iter().filter(|leak| is_closed(leak)).count() >= 12).await;
    let watch = served.admin("h2").await.send(Method::GET, &format!("{MAPS}?watch=1"), &[]).await;
    assert_eq!(watch.status(), 200);
}

#[tokio::test]
async fn the_watches_of_one_user_leave_room_for_requests_and_other_users() {
    let (served, _) = small().await;
    let (mut admin, mut watches, path) = (served.admin("h2").await, Vec::new(), format!("{MAPS}?watch=1"));
    let refused = loop {
        let response = admin.send(Method::GET, &path, &[]).await;
        if response.status() != 200 {
            break response;
        }
        watches.push(response);
    };
    assert!(refused.status() == 429 && watches.len() > 100, "{}", watches.len());
    assert_eq!(admin.get(MAPS, &[]).await.0, 200);
    let other = served.cluster.pki.issue_client("other", &["system:masters"]).unwrap();
    assert_eq!(served.connect(Some(&other), "h2").await.send(Method::GET, &path, &[]).await.status(), 200);
}

#[tokio::test]
async fn openapi_and_a_list_beyond_the_budget_are_streamed() {
    let (served, _) = small().await;
    for number in 0..40 {
        served.cluster.post(MAPS, &map(&format!("m{number}"), 100)).await.expect(201);
    }
    let mut admin = served.admin("h2").await;
    let (code, document) = admin.get("/openapi/v2", &[]).await;
    assert!(code == 200 && document["definitions"]["io.k8s.api.core.v1.Pod"].is_object(), "{code}");
    let (_, list) = admin.get(&format!("{MAPS}?pretty=true"), &[]).await;
    assert_eq!(list["items"].as_array().unwrap().len(), 40);
    served
        .cluster
        .post(MAPS, &json!({"metadata": {"name": "a"}, "data": {"text": " one\ntwo\n\n"}}))
        .await
        .expect(201);
    for selector in ["metadata.name=none", "metadata.namespace=default&limit=3"] {
        let path = format!("{MAPS}?fieldSelector={selector}");
        let yaml = served.cluster.get_as(&path, "application/yaml").await.text;
        let yaml = sampan_api::codec::yaml::decode(std::str::from_utf8(&yaml).unwrap()).unwrap().value;
        assert_eq!(yaml["items"], served.cluster.get(&path).await.json()["items"]);
        assert_eq!(yaml["kind"], "ConfigMapList");
    }
}
