//! Connects `sampan-plans` with the cluster: the leader's task, and calls between servers, which
//! need not have nodes. Such a call is a stream of [`Purpose::Control`] with one frame of JSON in each direction.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt as _;
use sampan_agent::NodeRouter;
use sampan_apiserver::{ApiServer, UserInfo};
use sampan_plans::{BinaryGrants, Executor, Member, Servers};
use sampan_raft::RaftStore;
use sampan_rollout::node_call::{BoxError, CallError};
use sampan_transport::{PeerIdentity, Purpose, Stream, frame};
use sampan_tunnel::TunnelServer;
use sampan_tunnel::content::Upstream;
use sampan_util::error::chain;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::timeout;

use sampan_config::settings::Settings;
use sampan_process::components::Components;
use sampan_process::leading::while_leading;

/// Maximum size of a request or response, in bytes.
const MAX_MESSAGE: usize = 256 << 10;
/// The time limit of a call to a server.
const TIMEOUT: Duration = Duration::from_secs(10);

fn client(api: &ApiServer) -> kube::Client {
    kube::Client::new(api.service(UserInfo::admin("sampan:plans")), "default")
}

/// Lets nodes download the binaries of Plans from this server.
pub(crate) fn grants(executor: &Executor, api: &ApiServer) -> Arc<BinaryGrants> {
    Arc::new(BinaryGrants::new(client(api), executor.clone()))
}

/// Carries out Plans while this server leads.
pub(crate) fn start(
    components: &mut Components,
    settings: &Settings,
    executor: Executor,
    api: &ApiServer,
    (store, router): (&Arc<RaftStore>, &NodeRouter),
    leading: &watch::Receiver<bool>,
) {
    // A node sets its own client.
    let content = (!settings.agent)
        .then(|| sampan_node::content::client(&settings.node, router, &sampan_meter::Meter::default()));
    match &content {
        Some(Ok(content)) => executor.set_client(content),
        Some(Err(error)) => {
            tracing::warn!(error = chain(error), "this server cannot get binaries from other servers")
        }
        None => {}
    }
    let content = content.and_then(Result::ok);
    let servers: Arc<dyn Servers> =
        Arc::new(Group { store: Arc::clone(store), router: router.clone(), executor });
    let (client, leading) = (client(api), leading.clone());
    components.start("plans", TIMEOUT, |shutdown| async move {
        let _content = content;
        while_leading(leading, shutdown, move |leadership| {
            let run = sampan_plans::run(client.clone(), Arc::clone(&servers));
            leadership.run_until_cancelled_owned(run).map(drop)
        })
        .await;
    });
}

/// Responds to a call of another server, in a task of its own.
pub(crate) fn serve(
    mut stream: Stream,
    peer: &PeerIdentity,
    tunnels: Option<&TunnelServer>,
    executor: &Executor,
) {
    let refusal =
        tunnels.map_or_else(|| Some("the server is still starting".to_owned()), |it| it.refusal(peer));
    let executor = executor.clone();
    let exchange = async move {
        let request: String = frame::read(&mut stream, MAX_MESSAGE).await.ok()??;
        let response: Result<String, String> = match refusal {
            Some(why) => Err(why),
            None => executor
                .call(serde_json::from_str(&request).unwrap_or_default())
                .await
                .map(|it| it.to_string())
                .map_err(|error| chain(&error)),
        };
        frame::write(&mut stream, &response, MAX_MESSAGE).await.ok()?;
        // Dropping the stream could discard the response, so the caller closes it.
        frame::read::<String, _>(&mut stream, MAX_MESSAGE).await.ok()?
    };
    sampan_util::spawn(timeout(TIMEOUT * 2, exchange.boxed()));
}

struct Group {
    store: Arc<RaftStore>,
    router: NodeRouter,
    executor: Executor,
}

impl Group {
    async fn exchange(&self, name: &str, request: &Value) -> Result<Value, CallError> {
        let members = self.store.members();
        if members.iter().any(|it| it.member.id == self.store.id() && it.member.name == name) {
            return self
                .executor
                .call(request.clone())
                .await
                .map_err(|error| CallError::Remote(chain(&error)));
        }
        let unknown = || CallError::UnknownServer(name.to_owned());
        let upstream = self.router.upstream();
        let Some(Upstream::Peers(_, servers)) = upstream.as_deref() else { return Err(unknown()) };
        let known = servers.view().borrow().servers.clone();
        let server = known.into_iter().find(|server| server.name == name).ok_or_else(unknown)?;
        let mut stream = servers.open(&server, Purpose::Control).await.map_err(CallError::transport)?;
        frame::write(&mut stream, &request.to_string(), MAX_MESSAGE).await.map_err(CallError::transport)?;
        let read = frame::read::<Result<String, String>, _>(&mut stream, MAX_MESSAGE).await;
        // A server that is stopping closes the stream.
        let response = read.map_err(CallError::transport)?.ok_or(CallError::Timeout)?;
        serde_json::from_str(&response.map_err(CallError::Remote)?).map_err(CallError::transport)
    }
}

#[async_trait]
impl Servers for Group {
    async fn members(&self) -> Result<Vec<Member>, BoxError> {
        let statuses = self.store.member_statuses().await?;
        let member = |status: sampan_raft::MemberStatus| Member {
            id: status.member.id,
            name: status.member.name,
            is_voter: status.voter,
            is_leader: status.leader,
            is_reachable: status.reachable != Some(false),
        };
        Ok(statuses.into_iter().map(member).collect())
    }

    async fn call(&self, server: &str, request: &Value) -> Result<Value, CallError> {
        let silent = |_| CallError::Timeout;
        timeout(TIMEOUT, self.exchange(server, request).boxed()).await.map_err(silent)?
    }
}
