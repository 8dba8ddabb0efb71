//! The server's side of joining: routes below `/sampan/v1/` and the work in the background.
//!
//! The API server mounts [`JoinService::router`] behind its filters; [`JoinService::run`] keeps
//! tokens swept and authorities the same on all servers. State is in the store, so that any server
//! answers.

mod admission;
mod approvals;
mod authorities;
mod enrollment;
mod identities;
mod labels;
mod limiter;
mod members;
mod ranges;
mod records;
mod revocations;
mod revoked;
mod routes;
mod sites;
mod snapshot;
mod tokens;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use jiff::{SignedDuration, Timestamp};
use revoked::Revoked;
use sampan_api::status::Status;
use sampan_apiserver::Revocations;
use sampan_pki::{Pki, Revocation, Time, TimeEstimate};
use sampan_store::Storage;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::client::Joined;
use crate::wire::{CreatedToken, NewToken, RotationStatus, TokenInfo, TokenOptions};
use crate::{JoinError, Membership, TokenRole};
use crate::{KeyId, MachineRole};
use identities::Identities;
use limiter::Limiter;
use records::Records;
use tokens::Tokens;

pub use ranges::{EXTRA_RANGES_KEY, ExtraRange, NodePart, PodRanges, RangeUsage};
pub use revocations::RevocationService;

/// Keys below this prefix hold private keys: the store must seal their values.
pub const SEALED_PREFIX: &str = "/sampan/pki/";

/// How long the first tokens of a new cluster are valid.
pub const FIRST_TOKEN_TTL: Duration = Duration::from_secs(24 * 3600);

const FIRST_TOKENS: &str = "/sampan/first-tokens";

/// Reads the content of the store's key file, where values are sealed.
pub type SealingKeys = Arc<dyn Fn() -> std::io::Result<String> + Send + Sync>;

/// What the service works with.
pub struct JoinConfig {
    /// Where tokens and identities are kept.
    pub storage: Arc<dyn Storage>,
    /// The cluster's authorities.
    pub pki: Arc<Pki>,
    /// The group of servers.
    pub membership: Arc<dyn Membership>,
    /// Which cluster this is.
    pub cluster_id: String,
    /// This server's name.
    pub name: String,
    /// Settings of the whole cluster, such as address ranges; a server that joins takes them.
    pub settings: BTreeMap<String, String>,
    /// How many nodes the first range of pod addresses has parts for.
    pub node_parts: u32,
    /// The store's keys, where it seals values.
    pub sealing_keys: Option<SealingKeys>,
    /// Returns the time as far as it is known from other machines' clocks, too, not only from this server's own.
    pub time: Time,
    /// For how long a change of authorities waits for nodes that do not show up.
    pub node_timeout: SignedDuration,
    /// How often a change of authorities is looked at.
    pub step_every: Duration,
    /// How often expired tokens are deleted.
    pub sweep_every: Duration,
    /// How many machines may wait for approval with one token.
    pub max_waiting: usize,
}

impl JoinConfig {
    /// The necessary settings; all others have their defaults.
    pub fn new(
        storage: Arc<dyn Storage>,
        pki: Arc<Pki>,
        membership: Arc<dyn Membership>,
        cluster_id: impl Into<String>,
        name: impl Into<String>,
    ) -> Self {
        Self {
            storage,
            pki,
            membership,
            cluster_id: cluster_id.into(),
            name: name.into(),
            settings: BTreeMap::new(),
            node_parts: 256,
            sealing_keys: None,
            time: Arc::new(own_clock),
            node_timeout: SignedDuration::from_hours(7 * 24),
            step_every: Duration::from_secs(60),
            sweep_every: Duration::from_secs(3600),
            max_waiting: 1000,
        }
    }
}

/// The time by this server's own clock, for servers that have no other source.
fn own_clock() -> TimeEstimate {
    let now = Timestamp::now();
    TimeEstimate { floor: now, likely: now }
}

/// What routes and tasks share.
pub(crate) struct Inner {
    config: JoinConfig,
    tokens: Tokens,
    identities: Identities,
    records: Records,
    revoked: Arc<Revoked>,
    anonymous_limiter: Limiter,
    clock: sampan_clock::Clock,
    /// Held while a machine is admitted with a token that has options.
    token_lock: Mutex<()>,
    /// Held while a part of the pod address range is allocated: concurrent allocations would all choose the same.
    range_lock: Mutex<()>,
}

/// The server's side of joining. Cheap to clone.
#[derive(Clone)]
pub struct JoinService {
    inner: Arc<Inner>,
}

impl JoinService {
    /// A service; it does nothing by itself until [`JoinService::run`].
    pub fn new(config: JoinConfig) -> Self {
        let records = Records::new(Arc::clone(&config.storage));
        let inner = Inner {
            tokens: Tokens::new(records.clone()),
            identities: Identities::new(records.clone()),
            revoked: Revoked::new(records.clone(), Arc::clone(&config.pki)),
            records,
            anonymous_limiter: Limiter::new(),
            clock: sampan_clock::Clock::default(),
            token_lock: Mutex::default(),
            range_lock: Mutex::default(),
            config,
        };
        Self { inner: Arc::new(inner) }
    }

    /// The routes, with their whole paths: for `sampan_apiserver::Config::extension`.
    pub fn router(&self) -> Router {
        routes::router(Arc::clone(&self.inner))
    }

    /// Sweeps tokens, takes over authorities that another server changed, and takes the next step of
    /// a change of authorities when it is time, until `shutdown`.
    pub async fn run(&self, shutdown: CancellationToken) {
        let inner = &self.inner;
        tokio::join!(
            sweep(inner, shutdown.clone()),
            correct_timestamps(inner, shutdown.clone()),
            authorities::follow(inner, shutdown.clone()),
            authorities::run_rotation(inner, shutdown.clone()),
            inner.revoked.follow(shutdown),
        );
    }

    /// Makes this server's authorities and the store's the same, and loads which machines were removed,
    /// once: to be awaited after the store is open and before the API is served. [`JoinService::run`]
    /// keeps both current.
    pub async fn share_authorities(&self) -> Result<(), JoinError> {
        authorities::reconcile(&self.inner).await.map_err(refused)?;
        self.inner.revoked.load().await.map(|_| ()).map_err(refused)
    }

    /// The removed machines, kept current by [`JoinService::run`]: for
    /// `sampan_apiserver::Config::revocations`.
    pub fn revocations(&self) -> Arc<dyn Revocations> {
        Arc::clone(&self.inner.revoked) as Arc<dyn Revocations>
    }

    /// Records that this server's key owns its names, as enrolment does for machines that join.
    pub async fn record_self(&self, joined: &Joined, addresses: &[String]) -> Result<(), JoinError> {
        let machine = identities::Applicant {
            name: &joined.name,
            roles: &joined.roles,
            key: joined.key.id(),
            addresses,
            holds: self.inner.config.pki.authorities().generation,
        };
        labels::record_enforcer(&self.inner, joined.key.id()).await.map_err(refused)?;
        self.inner.take_over(joined.key.id(), &joined.name).await.map_err(refused)?;
        self.inner.identities.admit(&machine, identities::Proof::Key, self.inner.now()).await.map_err(refused)
    }

    /// Which part of the pod addresses a node has; given now if it has none.
    pub async fn node_part(&self, name: &str) -> Result<NodePart, JoinError> {
        self.inner.node_part(name).await.map_err(refused)
    }

    /// Makes a token.
    pub async fn create_token(&self, wanted: &NewToken) -> Result<CreatedToken, JoinError> {
        self.inner.create_token(wanted, &TokenOptions::default()).await.map_err(refused)
    }

    /// The first tokens of a new cluster, one for servers and one for agents; made once, `None` ever after.
    pub async fn first_tokens(&self) -> Result<Option<[CreatedToken; 2]>, JoinError> {
        let first = self.inner.records.create(FIRST_TOKENS, &true).await.map_err(refused)?;
        if !first {
            return Ok(None);
        }
        let wanted = |role| NewToken {
            role,
            ttl_seconds: Some(FIRST_TOKEN_TTL.as_secs()),
            description: "made with the cluster".to_owned(),
        };
        let server = self.create_token(&wanted(TokenRole::Server)).await?;
        let agent = self.create_token(&wanted(TokenRole::Agent)).await?;
        Ok(Some([server, agent]))
    }

    /// Begins a change of the cluster's authorities. It goes on in the background, on whichever
    /// server runs.
    pub async fn rotate(&self) -> Result<RotationStatus, JoinError> {
        authorities::rotate(&self.inner).await.map_err(refused)
    }

    /// How far a change of authorities is.
    pub async fn rotation_status(&self) -> Result<RotationStatus, JoinError> {
        authorities::status(&self.inner).await.map_err(refused)
    }
}

impl Inner {
    /// In a cluster that was restored on another machine, this server's name belongs to a key that no
    /// member has: the former machine is not in use any more, and its key is refused. No other machine's
    /// name is touched.
    async fn take_over(&self, own: KeyId, name: &str) -> Result<(), Status> {
        let owner = self.identities.owner(MachineRole::Server, name).await?;
        let Some(old) = owner.map(|owner| owner.key).filter(|key| *key != own) else { return Ok(()) };
        if members::list(self).await?.iter().any(|state| state.member.key == old) {
            return Ok(());
        }
        tracing::warn!(name, key = %old, "the machine that had this server's name is no longer a member");
        let now = self.now();
        if self.identities.owner(MachineRole::Node, name).await?.is_some_and(|node| node.key == old) {
            self.identities.remove(MachineRole::Node, name, old, now).await?;
        }
        self.identities.remove(MachineRole::Server, name, old, now).await
    }

    async fn node_part(&self, name: &str) -> Result<NodePart, Status> {
        let _turn = self.range_lock.lock().await;
        PodRanges::new(Arc::clone(&self.config.storage), self.config.node_parts).claim(name, self.now()).await
    }

    async fn create_token(&self, wanted: &NewToken, options: &TokenOptions) -> Result<CreatedToken, Status> {
        if options.needs_site() || options.labels.contains_key(sampan_api::sites::LABEL) {
            sites::check_options(wanted.role, options)?;
        }
        let authorities = self.config.pki.authorities();
        let authority = authorities
            .signing_server()
            .and_then(|root| sampan_pki::fingerprint(&root.certificate_pem))
            .map_err(|error| Status::internal(sampan_util::error::chain(&error)))?;
        self.tokens.create(&authority, wanted, options, self.now()).await
    }

    async fn revoke_token(&self, id: &str) -> Result<TokenInfo, Status> {
        let entry = Revocation { revoked: sampan_pki::Revoked::Token { id: id.to_owned() }, at: self.now() };
        let revoked = self.tokens.revoke(id, &entry).await?;
        self.persist_revocation(entry);
        Ok(revoked)
    }

    /// Refuses a machine's key from now on, and frees its name.
    async fn remove_machine(&self, role: MachineRole, name: &str, key: KeyId) -> Result<(), Status> {
        let at = self.now();
        self.identities.remove(role, name, key, at).await?;
        let revoked = sampan_pki::Revoked::Machine { key: key.to_string(), name: name.to_owned() };
        self.persist_revocation(Revocation { revoked, at });
        Ok(())
    }

    /// Puts a stored revocation on this machine's disk before the administrator is told of it: a restore may come next.
    fn persist_revocation(&self, entry: Revocation) {
        if let Err(error) = self.config.pki.revoke(vec![entry]) {
            tracing::error!(
                error = sampan_util::error::chain(&error),
                "failed to save a revocation beside the database"
            );
        }
    }

    async fn list_tokens(&self) -> Result<Vec<TokenInfo>, Status> {
        let mut tokens = self.tokens.list(self.now()).await?;
        for token in &mut tokens {
            if token.options.may_wait() {
                let requests = approvals::of_token(self, &token.id).await?;
                token.waiting = requests.iter().filter(|request| request.decision.is_none()).count();
            }
        }
        Ok(tokens)
    }

    /// The most likely time.
    fn now(&self) -> Timestamp {
        (self.config.time)().likely
    }

    /// A time that has certainly passed, also by other servers' clocks if there are any: for decisions that cannot be
    /// undone.
    async fn earliest_now(&self) -> Timestamp {
        let TimeEstimate { floor, likely } = (self.config.time)();
        let alone = members::list(self).await.is_ok_and(|members| members.len() < 2);
        let time = if alone { likely } else { floor };
        let doubtful = self.clock.read().recent_advance();
        time.saturating_sub(doubtful).unwrap_or(time)
    }
}

async fn sweep(inner: &Inner, shutdown: CancellationToken) {
    // The first sweep is not at the start: a server only learns the time of other machines' clocks once it runs.
    while tokio::time::timeout(inner.config.sweep_every, shutdown.cancelled()).await.is_err() {
        // A token whose times are wrong must not count as expired.
        let swept = async {
            inner.tokens.correct_timestamps(inner.now()).await?;
            inner.tokens.sweep(inner.earliest_now().await).await
        };
        match swept.await {
            Ok(0) => {}
            Ok(swept) => tracing::info!(swept, "expired join tokens were deleted"),
            Err(status) => {
                tracing::debug!(why = status.message, "failed to delete expired join tokens")
            }
        }
    }
}

/// Corrects the times of tokens at the start, when the clock jumps, and now and then for the other servers' jumps.
async fn correct_timestamps(inner: &Inner, shutdown: CancellationToken) {
    let (mut jumps, mut pause) = (sampan_clock::Jumps::default(), Duration::ZERO);
    while shutdown.run_until_cancelled(jumps.within(pause)).await.is_some() {
        pause = match inner.tokens.correct_timestamps(inner.now()).await {
            Ok(()) => inner.config.sweep_every,
            Err(status) => {
                tracing::debug!(why = status.message, "failed to correct the times of join tokens");
                inner.config.step_every
            }
        };
    }
}

fn refused(status: Status) -> JoinError {
    JoinError::Refused { cause: crate::RefusalCause::of(&status), code: status.code, message: status.message }
}
