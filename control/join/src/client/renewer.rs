//! Keeps a machine's certificates, and its trust in the cluster's authorities, fresh while it runs.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use rand::RngExt;
use sampan_pki::{CertifiedSite, Pki, not_after};
use sampan_util::error::chain;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::enroll::{fetch_authority, renew};
use super::layout::{self, Joined};
use super::trust;
use crate::JoinError;

/// The longest time between two checks.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two attempts of a machine that has lost a file, unless its link is metered.
const INCOMPLETE: Duration = Duration::from_secs(10);
/// The first pause while certificates are due even after a check; it doubles up to the usual one.
const INITIAL_RETRY: Duration = Duration::from_secs(10);

/// Where new certificates come from.
#[derive(Clone)]
pub enum RenewFrom {
    /// From the servers that this gives (`https://HOST:6443` each), asked anew each time.
    Servers(Arc<dyn Fn() -> Vec<String> + Send + Sync>),
    /// From this server's own authorities.
    Own(Arc<Pki>),
}

/// The new certificates, authorities, or both, to be used from now on.
#[derive(Clone, Debug)]
pub struct Renewal {
    /// A certificate (PEM) with key for each role.
    pub identities: Vec<(sampan_pki::MachineRole, sampan_pki::Identity)>,
    /// The authorities of servers (the API's certificates), PEM.
    pub server_pem: String,
    /// The authorities of machines, PEM.
    pub client_pem: String,
    /// The servers as last reported.
    pub servers: Vec<crate::Member>,
}

/// Renews certificates after two thirds of their life, and when another authority signs; fetches the
/// cluster's authorities. What is new is written to disk and then handed to `install`.
pub struct Renewer {
    joined: Joined,
    from: RenewFrom,
    addresses: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    install: Box<dyn Fn(Renewal) + Send + Sync>,
    /// The longest time between two checks.
    longest: Duration,
    /// The node's site, as far as the machine knows it.
    site: watch::Sender<Option<String>>,
}

impl Renewer {
    /// `addresses` are this machine's now (`host:port` each); `clock` returns the time as far as it is
    /// known; `install` puts to use what is new, at once, without blocking.
    pub fn new(
        joined: Joined,
        from: RenewFrom,
        addresses: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
        clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
        install: impl Fn(Renewal) + Send + Sync + 'static,
    ) -> Self {
        let site = watch::Sender::new(certified_site(&joined));
        Self { joined, from, addresses, clock, install: Box::new(install), longest: MAX_INTERVAL, site }
    }

    /// The node's site, at first the one in its certificate. A change renews the certificate, which then has the site
    /// that the servers know.
    pub fn site(&self) -> watch::Sender<Option<String>> {
        self.site.clone()
    }

    /// Checks less often, for a machine whose traffic costs money: each check takes a TLS handshake.
    #[must_use]
    pub fn metered(self) -> Self {
        Self { longest: 6 * MAX_INTERVAL, ..self }
    }

    /// Checks from time to time and when the clock is set, until `shutdown`. Failed renewals are tried again; until then the
    /// machine uses what it has.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let mut changes = match &self.from {
            RenewFrom::Own(pki) => pki.trust(),
            RenewFrom::Servers(_) => watch::Sender::new(Default::default()).subscribe(),
        };
        let (mut jumps, mut retry) = (sampan_clock::Jumps::default(), INITIAL_RETRY);
        let mut site = self.site.subscribe();
        loop {
            let checked = self.check().await;
            if let Err(error) = &checked {
                let why = chain(error);
                if error.may_pass() {
                    tracing::debug!(why, "failed to check certificates; retrying later");
                } else {
                    tracing::warn!(why, "failed to renew certificates; retrying later");
                }
            }
            let mut pause = self.pause();
            // The server's clock may be set a moment after ours, and until then it issues certificates that are too old.
            let is_old = is_due(&self.joined, &self.joined.client_pem, (self.clock)()).unwrap_or(false);
            if is_old || (checked.is_err() && self.has_moved()) {
                pause = pause.min(retry);
                retry = sampan_util::backoff::doubled(retry, Duration::MAX);
            } else {
                retry = INITIAL_RETRY;
            }
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = jumps.next() => retry = INITIAL_RETRY,
                () = changed(&mut changes) => {}
                () = changed(&mut site) => retry = INITIAL_RETRY,
                () = shutdown.cancelled() => return,
            }
        }
    }

    /// One check: renews what is due, fetches what has changed. Returns whether anything was new.
    pub async fn check(&mut self) -> Result<bool, JoinError> {
        match self.from.clone() {
            RenewFrom::Own(pki) => self.check_local(&pki),
            RenewFrom::Servers(servers) => self.check_servers(&servers()).await,
        }
    }

    /// Whether the certificate states another site than the node has.
    fn has_moved(&self) -> bool {
        *self.site.borrow() != certified_site(&self.joined)
    }

    fn check_local(&mut self, pki: &Pki) -> Result<bool, JoinError> {
        let trust = pki.trust().borrow().clone();
        let trusts = trust.server_pem == self.joined.server_pem && trust.client_pem == self.joined.client_pem;
        let due = is_due(&self.joined, &trust.client_pem, (self.clock)())?;
        if trusts && !due {
            return Ok(false);
        }
        if due {
            let (name, roles) = (self.joined.name.clone(), self.joined.roles.clone());
            self.joined.certificates = layout::issue(pki, &self.joined.key, &name, &roles)?;
            self.joined.life = pki.life();
        }
        self.joined.generation = trust.generation;
        self.joined.server_pem = trust.server_pem;
        self.joined.client_pem = trust.client_pem;
        self.joined.write()?;
        self.install_certificates();
        Ok(true)
    }

    async fn check_servers(&mut self, servers: &[String]) -> Result<bool, JoinError> {
        let addresses = (self.addresses)();
        if self.has_moved() || is_due(&self.joined, &self.joined.client_pem, (self.clock)())? {
            renew(&mut self.joined, servers, &addresses).await?;
            self.install_certificates();
            self.acknowledge(servers).await?;
            return Ok(true);
        }
        let authority = match fetch_authority(&self.joined, servers).await {
            // The cluster's authorities may have changed while this machine was off: a renewal by key
            // works all the same.
            Err(JoinError::NotProven { .. }) => {
                renew(&mut self.joined, servers, &addresses).await?;
                self.install_certificates();
                return Ok(true);
            }
            outcome => outcome?,
        };
        if authority.server_pem == self.joined.server_pem && authority.client_pem == self.joined.client_pem {
            return Ok(false);
        }
        self.joined.generation = authority.generation;
        self.joined.server_pem = authority.server_pem;
        self.joined.client_pem = authority.client_pem;
        self.joined.write()?;
        self.install_certificates();
        if is_due(&self.joined, &self.joined.client_pem, (self.clock)())? {
            renew(&mut self.joined, servers, &addresses).await?;
            self.install_certificates();
        }
        self.acknowledge(servers).await?;
        Ok(true)
    }

    /// Reports to the servers which authorities this machine trusts by now.
    async fn acknowledge(&self, servers: &[String]) -> Result<(), JoinError> {
        fetch_authority(&self.joined, servers).await.map(|_| ())
    }

    fn install_certificates(&self) {
        tracing::info!(name = self.joined.name, "new certificates or CAs are in use");
        let identity = |role: &sampan_pki::MachineRole| Some((*role, self.joined.identity(*role)?));
        (self.install)(Renewal {
            identities: self.joined.roles.iter().filter_map(identity).collect(),
            server_pem: self.joined.server_pem.clone(),
            client_pem: self.joined.client_pem.clone(),
            servers: self.joined.servers.clone(),
        });
    }

    fn pause(&self) -> Duration {
        let base = Duration::try_from(self.joined.life / 24)
            .unwrap_or(MAX_INTERVAL)
            .clamp(MIN_INTERVAL, self.longest);
        let is_metered = self.longest > MAX_INTERVAL;
        let base = if self.joined.is_complete() || is_metered { base } else { base.min(INCOMPLETE) };
        // So that machines which started together do not ask together.
        base.mul_f64(rand::rng().random_range(0.75..1.25))
    }
}

fn certified_site(joined: &Joined) -> Option<String> {
    let site = joined.certificates.iter().find_map(|certificate| CertifiedSite::from_pem(&certificate.pem));
    site.map(|site| site.name)
}

/// Waits for a change; for ever where there will be none.
async fn changed<T>(changes: &mut watch::Receiver<T>) {
    if changes.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Whether a certificate is to be renewed: a file is lost, two thirds of its life are over, or another authority
/// (the first of `client_pem`) signs by now.
fn is_due(joined: &Joined, client_pem: &str, now: Timestamp) -> Result<bool, JoinError> {
    if !joined.is_complete() {
        return Ok(true);
    }
    for certificate in &joined.certificates {
        let left: SignedDuration = not_after(&certificate.pem)?.duration_since(now);
        if left < joined.life / 3 || !trust::is_issued_by(&certificate.pem, client_pem) {
            return Ok(true);
        }
    }
    Ok(false)
}
