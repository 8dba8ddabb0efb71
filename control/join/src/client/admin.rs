//! An administrator's requests: tokens, members, certificates, authorities, snapshots.

use std::pin::Pin;
use std::task::{Context, Poll};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::TryStreamExt;
use http::Method;
use http_body_util::BodyExt;
use sampan_pki::Identity;
use serde_json::Value;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::io::StreamReader;

use super::https::{Https, ServerVerification};
use crate::wire::{
    CertificateList, CreatedToken, Decision, JoinRequest, ListedCertificate, NewRestrictedToken, NewToken,
    RemovedNode, Revoke, RotationStatus, SiteApproval, TokenInfo, TokenOptions,
};
use crate::{JoinError, Member, MemberState};

const NO_BODY: Option<&()> = None;
const OPTIONS: &str = "tokens with options";

/// Sends an administrator's requests to a server, one for each method.
pub struct AdminClient {
    https: Https,
    ca_pem: String,
    identity: Identity,
}

impl AdminClient {
    /// `server` is `https://HOST:6443`, `ca_pem` the authorities to trust, `identity` an
    /// administrator's.
    pub fn new(server: &str, ca_pem: &str, identity: &Identity) -> Result<Self, JoinError> {
        let https = Https::new(server, ServerVerification::AuthorityAndName(ca_pem), Some(identity))?;
        Ok(Self { https, ca_pem: ca_pem.to_owned(), identity: identity.clone() })
    }

    /// The same administrator's client for another server of the cluster.
    pub fn of_member(&self, member: &Member) -> Result<Self, JoinError> {
        let address = member.addresses.first().map_or("", String::as_str);
        Self::new(&format!("https://{address}"), &self.ca_pem, &self.identity)
    }

    /// The server and the administrator of a kubeconfig's current context. Certificates must be
    /// embedded, as they are in those that sampan writes.
    pub fn from_kubeconfig(text: &str) -> Result<Self, JoinError> {
        let bad = |what: &str| JoinError::Kubeconfig(what.to_owned());
        let config: Value = serde_saphyr::from_str(text).map_err(|_| bad("is not YAML"))?;
        let named = |list: &str, name: &Value, what: &str| {
            let entries = config.get(list).and_then(Value::as_array).into_iter().flatten();
            let mut fitting = entries.filter(|entry| entry.get("name") == Some(name));
            fitting
                .next()
                .and_then(|entry| entry.get(what))
                .cloned()
                .ok_or_else(|| bad(&format!("has no {what} {name}")))
        };
        let current = config.get("current-context").ok_or_else(|| bad("has no current-context"))?;
        let context = named("contexts", current, "context")?;
        let of = |what: &str| context.get(what).cloned().unwrap_or_default();
        let cluster = named("clusters", &of("cluster"), "cluster")?;
        let user = named("users", &of("user"), "user")?;
        let embedded = |from: &Value, field: &str| {
            let text =
                from.get(field).and_then(Value::as_str).ok_or_else(|| bad(&format!("has no {field}")))?;
            let bytes =
                STANDARD.decode(text).map_err(|_| bad(&format!("has a {field} that is not base64")))?;
            String::from_utf8(bytes).map_err(|_| bad(&format!("has a {field} that is not PEM")))
        };
        let server = cluster.get("server").and_then(Value::as_str).ok_or_else(|| bad("names no server"))?;
        let identity = Identity {
            certificate_pem: embedded(&user, "client-certificate-data")?,
            key_pem: embedded(&user, "client-key-data")?,
        };
        Self::new(server, &embedded(&cluster, "certificate-authority-data")?, &identity)
    }

    /// Makes a request that only an authenticated client may make.
    pub async fn ping(&self) -> Result<(), JoinError> {
        self.https.json::<Value>(Method::GET, "/api", NO_BODY).await.map(drop)
    }

    /// Makes a join token.
    pub async fn create_token(&self, wanted: &NewToken) -> Result<CreatedToken, JoinError> {
        self.https.json(Method::POST, "/sampan/v1/tokens", Some(wanted)).await
    }

    /// Makes a join token with options. A server that does not know them refuses.
    pub async fn create_token_with(
        &self,
        wanted: &NewToken,
        options: &TokenOptions,
    ) -> Result<CreatedToken, JoinError> {
        if options.is_default() {
            return self.create_token(wanted).await;
        }
        let wanted = NewRestrictedToken { token: wanted.clone(), options: options.clone() };
        self.https
            .json(Method::POST, "/sampan/v1/restricted-tokens", Some(&wanted))
            .await
            .map_err(too_old(OPTIONS))
    }

    /// The machines that have asked for approval and have not joined yet, the oldest request first.
    pub async fn join_requests(&self) -> Result<Vec<JoinRequest>, JoinError> {
        self.https.json(Method::GET, "/sampan/v1/join-requests", NO_BODY).await.map_err(too_old(OPTIONS))
    }

    /// Approves or denies the request of a machine, given by its name or the beginning of its key.
    pub async fn decide(&self, machine: &str, decision: Decision) -> Result<JoinRequest, JoinError> {
        let path = format!("/sampan/v1/join-requests/{}", segment(machine)?);
        self.https.json(Method::PUT, &path, Some(&decision)).await
    }

    /// Approves the request of a machine, and gives it a site.
    pub async fn approve_at_site(&self, machine: &str, site: &str) -> Result<JoinRequest, JoinError> {
        let path = format!("/sampan/v1/site-approvals/{}", segment(machine)?);
        self.https.json(Method::PUT, &path, Some(&SiteApproval { site: site.to_owned() })).await
    }

    /// The valid tokens.
    pub async fn tokens(&self) -> Result<Vec<TokenInfo>, JoinError> {
        self.https.json(Method::GET, "/sampan/v1/tokens", NO_BODY).await
    }

    /// Revokes a token, given by its id or whole.
    pub async fn revoke_token(&self, token: &str) -> Result<TokenInfo, JoinError> {
        let id = token.parse::<crate::JoinToken>().map_or_else(|_| token.to_owned(), |token| token.id);
        self.https.json(Method::DELETE, &format!("/sampan/v1/tokens/{}", segment(&id)?), NO_BODY).await
    }

    /// The members of the group of servers.
    pub async fn members(&self) -> Result<Vec<MemberState>, JoinError> {
        self.https.json(Method::GET, "/sampan/v1/members", NO_BODY).await
    }

    /// Makes a learner a voter; its name or number.
    pub async fn promote_member(&self, member: &str) -> Result<Member, JoinError> {
        let path = format!("/sampan/v1/members/{}/promote", segment(member)?);
        self.https.json(Method::POST, &path, NO_BODY).await
    }

    /// Removes a member for good, by its name or number.
    pub async fn remove_member(&self, member: &str) -> Result<Member, JoinError> {
        self.https.json(Method::DELETE, &format!("/sampan/v1/members/{}", segment(member)?), NO_BODY).await
    }

    /// Refuses a node's key from now on, by the node's name. The Node object stays.
    pub async fn remove_node(&self, node: &str) -> Result<RemovedNode, JoinError> {
        self.https.json(Method::DELETE, &format!("/sampan/v1/nodes/{}", segment(node)?), NO_BODY).await
    }

    /// The users' certificates. A server that responds enforces all that was revoked before; one that is too old for that
    /// refuses with 404.
    pub async fn certificates(&self) -> Result<CertificateList, JoinError> {
        let listed = self.https.json(Method::GET, "/sampan/v1/client-certificates", NO_BODY).await;
        listed.map_err(too_old("listing and revoking certificates"))
    }

    /// Revokes users' certificates, and returns the recorded ones among them. If this client's own is one, the connection
    /// ends without a response; the request can be repeated.
    pub async fn revoke(&self, wanted: &Revoke) -> Result<Vec<ListedCertificate>, JoinError> {
        self.https.json(Method::POST, "/sampan/v1/revocations", Some(wanted)).await
    }

    /// Begins a change of the cluster's authorities.
    pub async fn rotate_authorities(&self) -> Result<RotationStatus, JoinError> {
        self.https.json(Method::POST, "/sampan/v1/certificates/rotate", NO_BODY).await
    }

    /// How far a change of the cluster's authorities is.
    pub async fn authorities(&self) -> Result<RotationStatus, JoinError> {
        self.https.json(Method::GET, "/sampan/v1/certificates", NO_BODY).await
    }

    /// A snapshot of the store, as it comes.
    pub async fn snapshot(&self) -> Result<Snapshot, JoinError> {
        let response = self.https.send(Method::GET, "/sampan/v1/snapshot", Bytes::new()).await?;
        let ended = |_| {
            std::io::Error::other(
                "the snapshot download is incomplete: the server or the connection failed; see the server's log",
            )
        };
        let pieces = response.into_body().into_data_stream().map_err(ended);
        Ok(Snapshot { reader: Box::pin(StreamReader::new(pieces)) })
    }
}

/// A snapshot that is being fetched. Reading fails where the server, or the way to it, does: what was
/// read until then is not a snapshot.
pub struct Snapshot {
    reader: Pin<Box<dyn AsyncRead + Send>>,
}

impl AsyncRead for Snapshot {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        self.reader.as_mut().poll_read(cx, buf)
    }
}

/// Explains the error of a server that lacks a route.
fn too_old(feature: &str) -> impl Fn(JoinError) -> JoinError {
    move |error| match error {
        JoinError::Refused { code: 404, .. } => JoinError::Refused {
            code: 404,
            message: format!("the running server does not support {feature}; upgrade and restart it"),
            cause: None,
        },
        error => error,
    }
}

/// A name as part of a path: only what a name may hold.
fn segment(name: &str) -> Result<&str, JoinError> {
    let good = !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
        && !matches!(name, "." | "..");
    match good {
        true => Ok(name),
        false => Err(JoinError::Refused {
            code: 404,
            message: format!("{name:?} is not a valid name"),
            cause: None,
        }),
    }
}
