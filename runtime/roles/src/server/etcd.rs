//! `--etcd-listen`: the etcd v3 API over this server's store.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use futures::{FutureExt as _, StreamExt};
use rustls::pki_types::CertificateDer;
use sampan_apiserver::ApiServer;
use sampan_etcd::{
    ClusterView, DbSize, EtcdServer, Leadership, LeadershipStream, Lessor, Listener, LogPosition, MemberView,
    Options, Security, ViewError,
};
use sampan_http::BoxedStream;
use sampan_pki::{ClientCertificate, Pki, until_revoked};
use sampan_raft::RaftStore;
use sampan_store::Storage;
use tokio_stream::wrappers::WatchStream;

use super::setup::ServerSetup;
use super::{STOP_TIMEOUT, etcd_urls};
use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::Settings;
use sampan_process::components::Components;

/// The organisation in a client certificate that gives full access.
const MASTERS: &str = "system:masters";

/// Starts the expiry of leases, and the etcd API if it is configured.
pub(super) async fn start(
    components: &mut Components,
    settings: &Settings,
    setup: &ServerSetup,
    api: &ApiServer,
) -> Result<(), CommandError> {
    let view: Arc<dyn ClusterView> = Arc::new(View(Arc::clone(&setup.store)));
    let storage =
        if settings.etcd_listen.is_some() { api.limit_storage(setup.storage()) } else { setup.storage() };
    let lessor = Lessor::new(Arc::clone(&storage), Arc::clone(&view));
    let keeper = Arc::clone(&lessor);
    // Leases must expire even if only another server serves the etcd API.
    components.start("leases", STOP_TIMEOUT, |shutdown| async move { keeper.run(shutdown).await });
    let Some(address) = settings.etcd_listen else {
        let store = Arc::clone(&setup.store);
        components
            .start("no etcd API", STOP_TIMEOUT, |shutdown| etcd_urls::publish(store, || None, shutdown));
        return Ok(());
    };
    serve(components, settings, setup, address, (storage, view, lessor)).boxed().await
}

async fn serve(
    components: &mut Components,
    settings: &Settings,
    setup: &ServerSetup,
    address: SocketAddr,
    (storage, view, lessor): (Arc<dyn Storage>, Arc<dyn ClusterView>, Arc<Lessor>),
) -> Result<(), CommandError> {
    let store = Arc::clone(&setup.store);
    let mend = || "--etcd-listen".to_owned();
    let security = if address.ip().to_canonical().is_loopback() {
        Security::Plaintext
    } else {
        let config = setup.pki.server_config().with_context(mend)?;
        let pki = Arc::clone(&setup.pki);
        Security::MutualTls {
            config: Arc::new(config),
            admit: Arc::new(move |chain, stream| admit(&pki, chain, stream)),
        }
    };
    let listener = Listener::bind(address, security).await.with_context(mend)?;
    tracing::info!(address = %listener.local_address(), "the etcd API is served");
    let (local, own) = (listener.local_address(), settings.clone());
    let url = move || Some(etcd_urls::url(&own, local));
    components.start("etcd API's URL", STOP_TIMEOUT, |shutdown| etcd_urls::publish(store, url, shutdown));
    let options = Options { progress_interval: settings.etcd_progress_interval, ..Options::default() };
    let server = EtcdServer::new(storage, view, lessor, options);
    components.start("etcd API", STOP_TIMEOUT, |shutdown| server.serve(listener, shutdown));
    Ok(())
}

/// Admits clients whose certificate makes them administrators, until it is revoked; the chain was verified before.
fn admit(pki: &Pki, chain: &[CertificateDer<'_>], stream: BoxedStream) -> Result<BoxedStream, String> {
    let leaf = chain.first().ok_or("a client certificate is needed")?;
    let certificate = ClientCertificate::from_der(leaf)
        .filter(|certificate| certificate.groups.iter().any(|group| group == MASTERS))
        .ok_or_else(|| format!("the client certificate is not in the group {MASTERS}"))?;
    pki.ledger().observe(&certificate);
    match pki.ledger().refusal(&certificate) {
        Some(refusal) => Err(refusal),
        None => Ok(Box::new(until_revoked(stream, || pki.ledger().revoked(certificate.clone())))),
    }
}

/// The group of servers in the form for etcd's clients.
struct View(Arc<RaftStore>);

fn leadership(of: sampan_raft::Leadership) -> Leadership {
    Leadership { leader: of.leader, term: of.term, mine: of.mine }
}

#[async_trait]
impl ClusterView for View {
    fn cluster_id(&self) -> u64 {
        self.0.cluster_id().0
    }

    fn member_id(&self) -> u64 {
        self.0.id()
    }

    fn leadership(&self) -> Leadership {
        leadership(*self.0.leadership().borrow())
    }

    fn leadership_changes(&self) -> LeadershipStream {
        Box::pin(WatchStream::new(self.0.leadership()).map(leadership))
    }

    fn log(&self) -> LogPosition {
        let (committed, applied) = self.0.log_position();
        LogPosition { committed, applied }
    }

    fn db_size(&self) -> DbSize {
        let stats = self.0.stats();
        DbSize { file: stats.tables_bytes + stats.log_bytes, in_use: stats.tables_bytes + stats.log_bytes }
    }

    async fn members(&self) -> Result<Vec<MemberView>, ViewError> {
        let urls = etcd_urls::all(&self.0).await;
        let urls = urls.map_err(|error| ViewError::Failed { why: sampan_util::error::chain(&error) })?;
        let view = |status: sampan_raft::MemberStatus| MemberView {
            id: status.member.id,
            name: status.member.name,
            peer_urls: status.member.addresses.iter().map(|address| format!("quic://{address}")).collect(),
            client_urls: urls.get(&status.member.id).cloned().into_iter().collect(),
            learner: !status.voter,
        };
        Ok(self.0.members().into_iter().map(view).collect())
    }

    async fn transfer_leadership(&self, to: u64) -> Result<(), ViewError> {
        if !self.0.leadership().borrow().mine {
            return Err(ViewError::NotLeader);
        }
        self.0.transfer_leadership(Some(to)).await.map_err(|error| match error {
            sampan_raft::MembershipError::NotMember { .. }
            | sampan_raft::MembershipError::NotVoter { .. } => ViewError::UnknownMember,
            other => ViewError::Failed { why: sampan_util::error::chain(&other) },
        })
    }

    async fn reclaim(&self) -> Result<(), ViewError> {
        self.0.checkpoint().await.map_err(|error| ViewError::Failed { why: error.to_string() })
    }
}
