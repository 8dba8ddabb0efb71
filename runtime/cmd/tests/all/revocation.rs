//! Revoked certificates: on every server and port, for open connections, and after restores.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{Api, AttachParams, WatchParams};
use kube::client::ConfigExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::agents::{create, joining, node_ready, ready};
use crate::cluster::{TEST_TIMEOUT, client_of, config_of, free_port};
use crate::machine::{Machine, first, joined, path, wait_for_voters};
use crate::unattended::{gateway, script};

/// Writes the output of `sampan kubeconfig` to a file.
fn save(server: &Machine, file: PathBuf, arguments: &[&str]) -> PathBuf {
    std::fs::write(&file, server.ok(&[&["kubeconfig"], arguments].concat())).unwrap();
    file
}

fn issue(server: &Machine, directory: &Path, user: &str) -> PathBuf {
    save(server, directory.join(user), &["--user", user, "--group", "system:masters"])
}

async fn client_at(server: &Machine, kubeconfig: &Path) -> kube::Client {
    let mut config = config_of(kubeconfig).await.unwrap();
    config.cluster_url = server.url().parse().unwrap();
    kube::Client::try_from(config).unwrap()
}

async fn accepts(server: &Machine, kubeconfig: &Path) -> bool {
    match Api::<ConfigMap>::default_namespaced(client_at(server, kubeconfig).await).get_opt("any").await {
        Ok(_) => true,
        Err(kube::Error::Api(status)) if status.code == 401 && status.message.contains("was revoked") => {
            false
        }
        Err(error) => panic!("{error}\n{}", server.errors()),
    }
}

/// The columns of a user's line in `sampan certificate list`.
fn listed(server: &Machine, user: &str) -> Vec<String> {
    let list = server.ok(&["certificate", "list"]);
    let mut lines = list.lines().map(|line| Vec::from_iter(line.split_whitespace().map(str::to_owned)));
    lines.find(|columns| columns[1] == user).unwrap_or_else(|| panic!("{user} is not in {list}"))
}

/// A kubeconfig with a certificate as version 0.4 issued it: without a time of issue, and without a record.
fn issue_as_before(server: &Machine, directory: &Path, user: &str) -> PathBuf {
    let read = |name: &str| std::fs::read_to_string(server.data_dir().join("tls").join(name)).unwrap();
    let ca_key = rcgen::KeyPair::from_pem(&read("client-ca.key")).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&read("client-ca.crt"), ca_key).unwrap();
    let (key, mut params) = (
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        rcgen::CertificateParams::default(),
    );
    params.distinguished_name.push(rcgen::DnType::CommonName, user);
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:masters");
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    let certificate_pem = params.signed_by(&key, &issuer).unwrap().pem();
    let identity = sampan_pki::Identity { certificate_pem, key_pem: key.serialize_pem() };
    let file = directory.join(user);
    std::fs::write(&file, sampan_pki::kubeconfig(&server.url(), &read("server-ca.crt"), user, &identity))
        .unwrap();
    file
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_revoked_on_all_servers_by_id_user_file_and_time() {
    let one = first(&[]).await;
    let two = joined("s2", &one).await;
    wait_for_voters(&one, 2).await;
    let directory = tempfile::tempdir().unwrap();
    let [ann, bob, cat] = ["ann", "bob", "cat"].map(|user| issue(&two, directory.path(), user));
    let [old, older, oldest] =
        ["old", "older", "oldest"].map(|user| issue_as_before(&one, directory.path(), user));
    let admin = save(&two, directory.path().join("admin"), &[]);
    assert!(accepts(&two, &oldest).await);
    assert_eq!(listed(&two, "oldest")[2], "unknown", "its first use has recorded it");
    let maps = Api::<ConfigMap>::namespaced(client_at(&two, &ann).await, "empty");
    let mut watch = maps.watch(&WatchParams::default(), "0").await.unwrap().boxed();

    for (arguments, revoked, next) in [
        (vec![listed(&one, "ann")[0].as_str()], &ann, &bob),
        (vec!["--user", "bob"], &bob, &old),
        (vec!["--user", "old"], &old, &older),
        (vec!["--file", older.to_str().unwrap()], &older, &oldest),
        (vec!["--issued-before", "2020-01-01"], &oldest, &admin),
        (vec!["--user", "kubernetes-admin"], &admin, &cat),
    ] {
        let output = one.run(&[&["certificate", "revoke"], &arguments[..]].concat());
        let warnings = String::from_utf8_lossy(&output.stderr).lines().skip(1).count();
        assert!(output.status.success() && warnings == 0, "only the cluster is named: {output:?}");
        assert!(!accepts(&one, revoked).await && !accepts(&two, revoked).await, "{arguments:?}");
        // A use would record `old`, which is to be revoked without a record.
        assert!(*next == old || accepts(&two, next).await, "{arguments:?} revokes too much");
    }
    assert!(
        !matches!(timeout(TEST_TIMEOUT, watch.next()).await.unwrap(), Some(Ok(_))),
        "the watch has ended"
    );
    assert_eq!(["ann", "cat"].map(|user| listed(&two, user)[4].clone()), ["revoked", "valid"]);
    for kubeconfig in [one.kubeconfig(), two.kubeconfig(), issue(&two, directory.path(), "bob")] {
        assert!(accepts(&one, &kubeconfig).await, "{}", kubeconfig.display());
    }
    let machine = path(&two.data_dir(), "tls/machine-server.crt");
    for arguments in [&["0123456789"][..], &["--user", "sampan:server:s2"], &["--file", &machine]] {
        assert!(
            !one.run(&[&["certificate", "revoke"], arguments].concat()).status.success(),
            "{arguments:?}"
        );
    }
    let far = br#"{"issued": {"before": "9999-01-01T00:00:00Z"}}"#.to_vec();
    let request = http::Request::post("/sampan/v1/revocations").body(far).unwrap();
    let refusal = one.client().await.request_text(request).await.unwrap_err().to_string();
    assert!(refusal.contains("in the future"), "{refusal}");
}

/// A connection to the etcd API, if the server begins to speak HTTP/2 on it.
async fn etcd(port: u16, kubeconfig: &Path) -> Option<impl AsyncRead + Unpin + use<>> {
    let mut tls = config_of(kubeconfig).await.unwrap().rustls_client_config().unwrap();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let tcp = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let connecting =
        tokio_rustls::TlsConnector::from(Arc::new(tls)).connect("localhost".try_into().unwrap(), tcp);
    let mut stream = connecting.await.unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.ok()?;
    stream.read_u8().await.ok()?;
    Some(stream)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_ends_exec_and_connections_to_the_etcd_api() {
    let port = free_port();
    let mut server = gateway(&["--etcd-listen", &format!("0.0.0.0:{port}")]);
    server.start().await;
    let directory = tempfile::tempdir().unwrap();
    let lost = save(&server, directory.path().join("lost"), &[]);
    let client = client_of(&lost).await.unwrap();
    create(&client, &server, script("p", "sleep 9999")).await;
    ready(&client, &server, "p").await;
    let pods = Api::<Pod>::default_namespaced(client);
    let mut exec = pods.exec("p", ["sh", "-c", "echo; sleep 9999"], &AttachParams::default()).await.unwrap();
    let mut output = exec.stdout().unwrap();
    output.read_u8().await.unwrap();
    let mut connection = etcd(port, &lost).await.unwrap();

    let said = server.ok(&["certificate", "revoke", "--file", lost.to_str().unwrap()]);
    assert!(said.contains("of kubernetes-admin is revoked") && said.contains("new key"), "{said}");
    // The etcd API would close a connection that ignores its pings after 80 seconds.
    drop(timeout(std::time::Duration::from_secs(55), connection.read_to_end(&mut Vec::new())).await.unwrap());
    drop(timeout(TEST_TIMEOUT, exec.join()).await.unwrap());
    assert!(etcd(port, &lost).await.is_none() && etcd(port, &server.kubeconfig()).await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn restores_keep_the_revocations_that_the_machine_knows_and_say_when_it_knows_none() {
    let mut server = first(&["--snapshot-auto-restore"]).await;
    let mut agent = joining("edge", &server);
    agent.spawn();
    node_ready(&server.client().await, &agent, "True").await;
    agent.kill();
    let directory = tempfile::tempdir().unwrap();
    let [lost, kept] = ["lost", "kept"].map(|user| issue(&server, directory.path(), user));
    let token = server.ok(&["token", "create", "--description", "leaked"]);
    let (snapshot, passphrase) = (path(directory.path(), "snapshot"), path(directory.path(), "passphrase"));
    std::fs::write(&passphrase, "open sesame").unwrap();
    server.ok(&["snapshot", "save", &snapshot, "--passphrase-file", &passphrase]);
    let restore = ["snapshot", "restore", &snapshot, "--passphrase-file", &passphrase];
    // The first stop writes the daily snapshot.
    server.stop();
    server.start().await;
    server.ok(&["certificate", "revoke", &listed(&server, "lost")[0]]);
    server.ok(&["token", "revoke", token.trim()]);
    server.ok(&["node", "remove", "edge"]);

    for is_automatic in [true, false] {
        server.kill();
        if is_automatic {
            std::fs::write(server.data_dir().join("db/state.redb"), "damaged").unwrap();
        } else {
            let said = server.ok(&restore);
            assert!(said.contains("keeps the 3 revocations"), "{said}");
        }
        server.start().await;
        assert!(!accepts(&server, &lost).await && accepts(&server, &kept).await);
        assert!(!server.ok(&["token", "list"]).contains("leaked"));
        assert!(!server.run(&["node", "remove", "edge"]).status.success(), "it is removed already");
    }
    assert_eq!(server.errors().matches("they are in effect again").count(), 2);
    agent.spawn();
    assert!(agent.ended().contains("removed"), "{}", agent.errors());
    server.kill();

    let mut fresh = Machine::server("s1", &[]);
    let said = fresh.ok(&restore);
    assert!(said.contains("WARNING: this machine does not know"), "{said}");
    fresh.start().await;
    let warns =
        || String::from_utf8_lossy(&fresh.run(&["certificate", "list"]).stderr).contains("valid again");
    assert!(fresh.errors().contains("valid again") && warns());
    fresh.ok(&["certificate", "revoke", "--issued-before", "now"]);
    assert!(!warns() && !accepts(&fresh, &lost).await && accepts(&fresh, &fresh.kubeconfig()).await);
}
