//! kube-apiserver on one member of etcd, without controllers and scheduler.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use serde_json::json;

use super::connection::{Call, Connection};
use crate::node::BenchError;
use crate::rivals::free_port;

const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The two processes; they are killed when this is dropped.
pub(super) struct Peer(Vec<Child>);

impl Peer {
    /// Starts both in `directory` and waits until pods can be created. Keys and certificates are those that sampan
    /// left in its data directory there, so that the same `client` connects.
    pub(super) async fn start(
        (apiserver, etcd): (&Path, &Path),
        directory: &Path,
        client: &kube::Config,
    ) -> Result<(Self, Connection), BenchError> {
        let (store, members) = (free_port()?, free_port()?);
        let port = client.cluster_url.port_u16().unwrap_or(443);
        let of_etcd = format!(
            "--listen-client-urls=http://127.0.0.1:{store} --advertise-client-urls=http://127.0.0.1:{store} \
             --listen-peer-urls=http://127.0.0.1:{members}"
        );
        let of_apiserver = format!(
            "--etcd-servers=http://127.0.0.1:{store} --bind-address=127.0.0.1 --secure-port={port} --cert-dir=. \
             --client-ca-file=tls/client-ca.crt --authorization-mode=Node,RBAC --service-account-issuer=bench \
             --service-account-key-file=tls/admin.crt --service-account-signing-key-file=tls/admin.key \
             --http2-max-streams-per-connection=2000"
        );
        let (mut peer, log) = (Self(Vec::new()), directory.join("peer.log"));
        for (program, arguments) in [(etcd, of_etcd), (&std::path::absolute(apiserver)?, of_apiserver)] {
            let log = File::options().create(true).append(true).open(&log)?;
            peer.0.push(
                Command::new(program)
                    .args(arguments.split(' '))
                    .current_dir(directory)
                    .stderr(log)
                    .spawn()?,
            );
        }
        let mut client = client.clone();
        client.accept_invalid_certs = true;
        let begun = Instant::now();
        while begun.elapsed() < START_TIMEOUT {
            let account = Call::post("serviceaccounts", &json!({"metadata": {"name": "default"}}));
            if let Ok(connection) = Connection::open(&client).await
                && connection.call(account).await.is_ok()
            {
                return Ok((peer, connection));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Err(BenchError::Failed(format!("kube-apiserver did not start:\n{}", std::fs::read_to_string(log)?)))
    }

    pub(super) fn ids(&self) -> Vec<u32> {
        self.0.iter().map(Child::id).collect()
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // It may have ended already.
            drop(child.kill().and_then(|()| child.wait()));
        }
    }
}
