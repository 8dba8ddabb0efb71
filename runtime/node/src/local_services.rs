//! Connects the node's services with the programs of its machine, in both directions.
//!
//! The proxy's endpoints are TCP addresses, so a Unix socket gets a port of the loopback that leads to it.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use sampan_client::ObjectKey;
use sampan_http::buffers::Pools;
use sampan_http::buffers::copy::copy_bidirectional;
use sampan_http::buffers::relayed::Relayed;
use sampan_network::Proxy;
use sampan_resources::Consumer;
use tokio::net::{TcpListener, TcpStream, UnixStream};

use sampan_base::error::{CommandError, WithContext};
use sampan_config::local_service::{Listener, LocalService};
use sampan_process::components::Components;
use sampan_process::supervisor::Supervisor;

const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The most connections to one socket. Further clients wait.
const MAX_CONNECTIONS: usize = 64;
/// The pause after a failure to accept, such as a lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Lets the proxy serve these services, and lends it to the program that embeds sampan.
pub(crate) fn start(
    components: &mut Components,
    proxy: &Proxy,
    services: &[LocalService],
    supervisor: &Supervisor,
) -> Result<(), CommandError> {
    for service in services {
        let key = ObjectKey::new(service.namespace.as_str(), service.name.as_str());
        let address = match &service.listener {
            Listener::Tcp(address) => *address,
            Listener::Unix(path) => {
                let failed = || format!("failed to open a port for the service {key}");
                let listener = bind().with_context(failed)?;
                let address = listener.local_addr().with_context(failed)?;
                let relaying = relay(listener, path.clone());
                components.start("a socket's service", STOP_TIMEOUT, |shutdown| async move {
                    shutdown.run_until_cancelled(relaying).await;
                });
                address
            }
        };
        proxy.serve_locally(&key, address);
    }

    if !supervisor.owns_process() {
        supervisor.share_proxy(Some(proxy.clone()));
        let supervisor = supervisor.clone();
        components.start("the program's calls", STOP_TIMEOUT, |shutdown| async move {
            shutdown.cancelled().await;
            supervisor.share_proxy(None);
        });
    }
    Ok(())
}

fn bind() -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

async fn relay(listener: TcpListener, path: PathBuf) {
    let mut connections = FuturesUnordered::new();
    // Only the first failure of a series is logged: the program may be away for long.
    let mut was_reached = true;
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((client, _)) => connections.push(carry(client, &path)),
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
            Some(reached) = connections.next() => {
                if let (Err(error), true) = (&reached, was_reached) {
                    tracing::warn!(path = %path.display(), %error, "failed to connect to the socket of a service");
                }
                was_reached = reached.is_ok();
            }
        }
    }
}

/// Carries one connection. It fails only if the socket cannot be reached.
async fn carry(client: TcpStream, path: &Path) -> io::Result<()> {
    let mut client = Relayed::client(client);
    let mut program = UnixStream::connect(path).await?;
    drop(copy_bidirectional(&mut client, &mut program, &Pools::of(Consumer::Traffic).allowance()).await);
    Ok(())
}
