//! Connections through an HTTP proxy.

use std::sync::Arc;

use sampan_http::proxy::Proxies;
use sampan_transport::{ProxyRoute, Role, Target};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{Cluster, listen_tcp};

#[tokio::test]
async fn the_remote_address_of_a_proxied_connection_leads_through_the_proxy_again() {
    // A label of more than 63 characters fails in the resolver, without a query.
    let name = format!("{}.invalid:443", "x".repeat(64));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = listener.local_addr().unwrap().to_string();
    let proxies = Proxies::from_variables(|variable| (variable == "HTTPS_PROXY").then(|| url.clone()));
    let route = Arc::new(ProxyRoute::new(proxies, std::slice::from_ref(&name)));
    let cluster = Cluster::with(|_| {}, |config| config.proxy = Some(route));
    let (server, _listener) = listen_tcp(&cluster.server).await;
    let request = format!("CONNECT {name} ");
    tokio::spawn(async move {
        loop {
            let (mut client, mut head) = (listener.accept().await.unwrap().0, Vec::new());
            while !head.ends_with(b"\r\n\r\n") {
                head.push(client.read_u8().await.unwrap());
            }
            assert!(head.starts_with(request.as_bytes()));
            client.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.unwrap();
            let mut server = TcpStream::connect(server).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let target = Target { addresses: vec![name], role: Role::Server, key: None, allow_tcp: true };
    let first = cluster.node.connect(&target).await.unwrap();
    let addresses = vec![first.remote().to_string()];
    let second = Target { addresses, key: Some(cluster.server_key), ..target };
    assert!(!cluster.node.connect(&second).await.unwrap().is_quic());
}
