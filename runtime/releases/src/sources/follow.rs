//! Follows a Release's URL on the leader: verifies and downloads a new bundle, and offers it to the state machine.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use sampan_api::phases::ReleaseReason;
use sampan_bundle::{Access, Bundle, BundleError, Digest, Offer, PublicKey, Revision, Selector, Source};
use sampan_cri::PullCredentials;
use sampan_images::{DigestError, Timeouts};
use sampan_kinds::window::WindowError;
use sampan_util::backoff::Backoff;
use sampan_util::error::chain;
use tokio::time::Instant;

use crate::api::error::ReleaseError;
use crate::api::records::RecordError;
use crate::api::{Release, decode_text};
use crate::machine::Machine;
use crate::model::package::version_of;
use crate::model::spec::ObjectRef;
use crate::model::state::{self, OfferError, Origin, PendingEvent, Permission, SourceErrorCause};

/// The public keys of a Release that names none.
const KEY_FILE: &str = "/etc/sampan/bundle.pub";
/// After a file has arrived with wrong content, so many intervals pass before it is downloaded again.
const INTERVALS_AFTER_DAMAGE: u32 = 4;
/// After this time a bundle that did not fit is tried again: memory or room in the store may be free by then.
const REFUSAL_TTL: Duration = Duration::from_secs(600);

/// Why a Release's URL has given no acceptable bundle.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SourceError {
    #[error(transparent)]
    Release(#[from] ReleaseError),
    #[error(transparent)]
    Bundle(#[from] BundleError),
    #[error(transparent)]
    Offer(#[from] OfferError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Window(#[from] WindowError),
    #[error("ref.digest")]
    InvalidDigest(#[source] DigestError),
    #[error("the bundle is named {name:?}, but this Release is for {expected:?}")]
    WrongName { name: String, expected: String },
    #[error("its URL has only version {0}")]
    OnlyOlderVersion(String),
    #[error("failed to read the public key {KEY_FILE}")]
    ReadKey(#[source] std::io::Error),
    #[error("{location}")]
    InvalidKey { location: String, source: BundleError },
    #[error(transparent)]
    InvalidSecret(serde_json::Error),
    #[error("{secret} has no credentials for {repository}")]
    NoCredentials { secret: Box<ObjectRef>, repository: String },
    #[error("{0} must have ca.crt, or tls.crt and tls.key, or all three")]
    IncompleteCertificates(ObjectRef),
}

impl SourceError {
    /// The pause before the next check; `None` if the error may pass soon, so that a backoff decides.
    fn retry_after(&self, interval: Duration) -> Option<Duration> {
        match self {
            Self::Release(_)
            | Self::Bundle(BundleError::Io(_) | BundleError::DiskFull(_) | BundleError::Unreachable(_))
            | Self::Record(RecordError::Transient(_))
            | Self::ReadKey(_)
            | Self::InvalidSecret(_)
            | Self::NoCredentials { .. }
            | Self::IncompleteCertificates(_) => None,
            // The source has a file that the signature does not cover.
            Self::Bundle(BundleError::Changed(_)) => Some(interval * INTERVALS_AFTER_DAMAGE),
            Self::Bundle(_)
            | Self::Offer(_)
            | Self::Record(RecordError::Invalid(_))
            | Self::Window(_)
            | Self::InvalidDigest(_)
            | Self::WrongName { .. }
            | Self::OnlyOlderVersion(_)
            | Self::InvalidKey { .. } => Some(interval),
        }
    }

    /// What the status records beside the message.
    pub(crate) fn cause(&self) -> SourceErrorCause {
        match self {
            Self::Offer(OfferError::FailedBefore { digest, .. }) => {
                SourceErrorCause::FailedBefore { digest: digest.clone() }
            }
            _ => SourceErrorCause::Other,
        }
    }
}

struct Follower<'a> {
    release: &'a Release,
    machine: &'a Arc<Machine>,
    url: &'a str,
    /// The source's last revision, and the verified bundle that it is.
    verified_revision: Option<(Revision, Digest, state::Bundle)>,
    /// When the last bundle was refused because it did not fit.
    refused_at: Option<Instant>,
}

/// Checks the URL at the Release's interval. Ends if there is nothing to follow.
pub(crate) async fn run(release: &Release, machine: &Arc<Machine>) {
    let interval = release.spec.interval();
    let mut backoff = Backoff::new(Duration::from_secs(1), interval);
    let url = release.spec.url.as_deref().filter(|_| !release.spec.suspend);
    let mut follower =
        url.map(|url| Follower { release, machine, url, verified_revision: None, refused_at: None });
    loop {
        let checked = match &mut follower {
            Some(follower) => Box::pin(follower.check()).await,
            None => Ok(()),
        };
        let (error, cause, pause) = match checked {
            Ok(()) => (None, None, Some(interval)),
            Err(error) => (Some(chain(&error)), Some(error.cause()), error.retry_after(interval)),
        };
        let reported = release
            .update(&mut |status, _| {
                (status.fetching, status.source_error_cause) = (None, cause.clone());
                let is_new = std::mem::replace(&mut status.source_error, error.clone()) != error;
                let notice =
                    |message| PendingEvent { is_warning: true, reason: ReleaseReason::SourceError, message };
                Vec::from_iter(error.clone().filter(|_| is_new).map(notice))
            })
            .await;
        match pause.filter(|_| reported.is_ok()) {
            Some(_) if follower.is_none() => return,
            Some(pause) => {
                backoff.reset();
                tokio::time::sleep(pause).await;
            }
            None => tokio::time::sleep(backoff.next_delay()).await,
        }
    }
}

/// Checks that a Release can get and install bundles: its URL has one that it verifies, and that is not older than
/// the `running` version. Downloads only the table of contents.
pub(crate) async fn probe(
    release: &Release,
    machine: &Arc<Machine>,
    running: &str,
) -> Result<(), SourceError> {
    release.variables().await?;
    release.spec.window.next_opening(jiff::Timestamp::now())?;
    let follower = Follower {
        release,
        machine,
        url: release.spec.url.as_deref().unwrap_or_default(),
        verified_revision: None,
        refused_at: None,
    };
    let verified = async {
        let source = follower.source().await?;
        follower.verify(&source, &Box::pin(source.resolve(None)).await?).await
    };
    let offer = Box::pin(verified).await?;
    if offer.contents().version < running.parse().ok() && !release.spec.allow_downgrade {
        return Err(SourceError::OnlyOlderVersion(version_of(offer.contents())));
    }
    Ok(())
}

/// The keys that may sign the bundle; at least one.
pub(crate) async fn keys(release: &Release) -> Result<Vec<PublicKey>, SourceError> {
    let Some(reference) = &release.spec.verify.secret_ref else { return machine_keys() };
    let data = release.data(reference).await?;
    let files = data.iter().filter(|(name, _)| name.ends_with(".pub"));
    // The keys are ASCII, and comments between them may be in any encoding.
    let keys: Vec<_> = files.map(|(_, pem)| String::from_utf8_lossy(pem)).collect();
    parse_keys(format!("the *.pub of {reference}"), &keys.join("\n"))
}

/// The keys of a Release that names none.
pub(crate) fn machine_keys() -> Result<Vec<PublicKey>, SourceError> {
    let pem = sampan_util::text::read(KEY_FILE.as_ref()).map_err(SourceError::ReadKey)?;
    parse_keys(KEY_FILE.to_owned(), &pem)
}

fn parse_keys(location: String, pem: &str) -> Result<Vec<PublicKey>, SourceError> {
    PublicKey::parse_all(pem).map_err(|source| SourceError::InvalidKey { location, source })
}

impl Follower<'_> {
    async fn check(&mut self) -> Result<(), SourceError> {
        let (release, source) = (self.release, self.source().await?);
        let revision =
            Box::pin(source.resolve(self.verified_revision.as_ref().map(|(last, ..)| last))).await?;
        let (mut offer, unchanged) =
            (None, self.verified_revision.take().filter(|(last, ..)| last.digest == revision.digest));
        let (digest, bundle) = match unchanged {
            Some((_, digest, bundle)) => (digest, bundle),
            None => {
                let offer = offer.insert(self.verify(&source, &revision).await?);
                let (version, digest) = (version_of(offer.contents()), offer.digest());
                (
                    digest,
                    state::Bundle {
                        version,
                        digest: digest.to_string(),
                        record: String::new(),
                        origin: Origin::Url,
                        refusal: None,
                    },
                )
            }
        };
        self.verified_revision = Some((revision.clone(), digest, bundle.clone()));
        let permission =
            if release.spec.allow_downgrade { Permission::AnyVersion } else { Permission::Newer };
        // Nothing is downloaded of a bundle that would be refused.
        let before = release.update(&mut |_, _| Vec::new()).await?;
        let mut after = before.clone();
        after.offer(bundle.clone(), permission)?;
        // A new leader downloads the running bundle too, for nodes that join later.
        let stored = match self.machine.store().get(&digest) {
            // A copy from another server lacks the manifests, which only a new offer needs.
            Ok(Some(stored)) if after.available == before.available || stored.has_manifests() => stored,
            _ => {
                let offer = match offer {
                    Some(offer) => offer,
                    None => self.verify(&source, &revision).await?,
                };
                self.fetch(&offer).await?
            }
        };
        if after.available == before.available {
            return Ok(());
        }
        let is_refused =
            before.available.is_some_and(|one| one.digest == bundle.digest && one.refusal.is_some());
        if is_refused && self.refused_at.is_some_and(|since| since.elapsed() < REFUSAL_TTL) {
            return Ok(());
        }
        let bundle = Box::pin(release.record_bundle(self.machine, stored, bundle)).await?;
        self.refused_at = bundle.refusal.is_some().then(Instant::now);
        let mut accepted = Ok(());
        let mut offer = |status: &mut state::Status, _| {
            accepted = status.offer(bundle.clone(), permission);
            (status.fetching, status.source_error, status.source_error_cause) = (None, None, None);
            Vec::new()
        };
        release.update(&mut offer).await?;
        Ok(accepted?)
    }

    /// Downloads the table of contents, and checks its signature and the bundle's name.
    async fn verify(&self, source: &Source, revision: &Revision) -> Result<Offer, SourceError> {
        let offer = Box::pin(source.offer(revision, &keys(self.release).await?)).await?;
        let (name, wanted) = (&offer.contents().name, &self.release.name);
        if name != wanted {
            return Err(SourceError::WrongName { name: name.clone(), expected: wanted.clone() });
        }
        Ok(offer)
    }

    async fn fetch(&self, offer: &Offer) -> Result<Bundle, SourceError> {
        let version = version_of(offer.contents());
        let mut begin = |status: &mut state::Status, _| {
            // While downloads keep failing, the error says more.
            status.fetching = status.source_error.is_none().then(|| version.clone());
            Vec::new()
        };
        self.release.update(&mut begin).await?;
        Ok(Box::pin(self.machine.store().fetch(offer)).await?)
    }

    async fn source(&self) -> Result<Source, SourceError> {
        let spec = &self.release.spec;
        let selector = match (&spec.reference.digest, &spec.reference.semver, &spec.reference.tag) {
            (Some(digest), ..) => Selector::Digest(digest.parse().map_err(SourceError::InvalidDigest)?),
            (None, Some(range), _) => Selector::Semver(range.parse()?),
            (None, None, Some(tag)) => Selector::Tag(tag.clone()),
            (None, None, None) => Selector::Address,
        };
        let access = Box::pin(self.access()).await?;
        let timeouts = Timeouts { response: spec.timeout(), silence: spec.timeout(), ..Timeouts::default() };
        Ok(Source::new(self.url, selector, &self.machine.registry().with_timeouts(timeouts), &access)?)
    }

    /// The credentials and certificates in the Secrets that the spec names.
    async fn access(&self) -> Result<Access, SourceError> {
        let (release, spec) = (self.release, &self.release.spec);
        let mut access = Access { insecure: spec.insecure, ..Access::default() };
        if let Some(reference) = &spec.secret_ref {
            let secret = release.referenced(reference).await?.unwrap_or_default();
            let secret: Secret = sampan_client::from_json(&secret).map_err(SourceError::InvalidSecret)?;
            let repository = self.url.split_once("://").map_or(self.url, |(_, rest)| rest);
            access.credentials = sampan_kubelet::act::credentials::from_secret(&secret, repository);
            let mut data = release.data(reference).await?;
            let mut text = |key| decode_text(reference, key, data.remove(key).unwrap_or_default());
            let plain = PullCredentials {
                username: text("username")?,
                password: text("password")?,
                identity_token: text("bearerToken")?,
            };
            access.credentials.extend((plain != PullCredentials::default()).then_some(plain));
            if access.credentials.is_empty() {
                return Err(SourceError::NoCredentials {
                    secret: Box::new(reference.clone()),
                    repository: repository.to_owned(),
                });
            }
        }
        if let Some(reference) = &spec.cert_secret_ref {
            let mut data = release.data(reference).await?;
            let [ca, certificate, key] = ["ca.crt", "tls.crt", "tls.key"].map(|key| data.remove(key));
            if certificate.is_some() != key.is_some() || (ca.is_none() && key.is_none()) {
                return Err(SourceError::IncompleteCertificates(reference.clone()));
            }
            (access.ca, access.identity) = (ca, certificate.zip(key));
        }
        Ok(access)
    }
}
