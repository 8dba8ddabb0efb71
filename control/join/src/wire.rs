//! What goes over the wire, as JSON. Fields may be added; what a reader does not know it skips.

use std::collections::BTreeMap;
use std::net::IpAddr;

use jiff::Timestamp;
use sampan_pki::{ClientCertificate, MachineRole, Revocation, Succession};
use serde::{Deserialize, Serialize};

use crate::{KeyId, Member, TokenRole};

/// A setting that each node gets: the number of its part of the range of pod addresses.
pub const NODE_INDEX: &str = "node-index";
/// The setting with the range of pod addresses of which the node has that part.
pub const CLUSTER_CIDR: &str = "cluster-cidr";

/// `GET /sampan/v1/ca`: the authorities of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Authority {
    /// Which cluster.
    pub cluster_id: String,
    /// Grows when authorities change.
    pub generation: u64,
    /// The authorities of servers, PEM, the one that signs first.
    pub server_pem: String,
    /// The authorities of clients and machines, PEM, the one that signs first.
    pub client_pem: String,
    /// Which server authority followed which.
    pub successions: Vec<Succession>,
}

/// `GET /sampan/v1/time`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Time {
    /// Milliseconds since 1970.
    pub unix_millis: i64,
}

/// `GET /sampan/v1/client-certificates`: the users' certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateList {
    /// The server's time, or a later one if a clock was wrong: all certificates were issued before it.
    pub now: Timestamp,
    /// The recorded certificates.
    pub certificates: Vec<ListedCertificate>,
    /// The revocations that also apply to certificates that are not recorded.
    pub revocations: Vec<Revocation>,
    /// When the database was restored on a machine that knew no revocations, while that still matters.
    pub restored_without_revocations: Option<Timestamp>,
}

/// A user's certificate with its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedCertificate {
    /// The certificate.
    #[serde(flatten)]
    pub certificate: ClientCertificate,
    /// When it was revoked.
    pub revoked: Option<Timestamp>,
}

/// `POST /sampan/v1/revocations`: which users' certificates to revoke.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum Revoke {
    /// Those over recorded keys, each given by its first digits.
    Keys(Vec<String>),
    /// Those over the keys of these certificates, PEM. Certificates of other clusters are skipped.
    Certificates(Vec<String>),
    /// Those that were issued before a time.
    Issued {
        /// The only user to whom it applies; `None` for all.
        user: Option<String>,
        /// The time.
        before: Timestamp,
    },
}

/// `POST /sampan/v1/enroll`: a machine asks to become part of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EnrollRequest {
    /// The token, whole.
    pub token: String,
    /// The machine's name.
    pub name: String,
    /// Names with an ID, the preferred one first. The server chooses one if `name` is among them, or the token asks for
    /// it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unique_names: Vec<String>,
    /// The roles that it is to have.
    pub roles: Vec<MachineRole>,
    /// `host:port` each, where it is reached.
    pub addresses: Vec<String>,
    /// A PKCS #10 request, PEM, that proves its key.
    pub request: String,
}

/// `POST /sampan/v1/renew`: a machine that is part of the cluster asks for new certificates.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RenewRequest {
    /// The machine's name.
    pub name: String,
    /// Its roles.
    pub roles: Vec<MachineRole>,
    /// `host:port` each, where it is reached.
    pub addresses: Vec<String>,
    /// A PKCS #10 request, PEM, that proves its key.
    pub request: String,
    /// Its certificates so far, PEM; they may have expired.
    pub certificates: Vec<String>,
}

/// A certificate for one of a machine's roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleCertificate {
    /// The role.
    pub role: MachineRole,
    /// The certificate, PEM.
    pub pem: String,
}

/// The answer to both.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// The machine's name; older servers do not send it.
    #[serde(default)]
    pub name: Option<String>,
    /// A certificate per role.
    pub certificates: Vec<RoleCertificate>,
    /// How long they live, in seconds.
    pub life_seconds: i64,
    /// The cluster's authorities.
    pub authority: Authority,
    /// The servers.
    pub servers: Vec<Member>,
    /// Settings of the whole cluster, such as address ranges.
    pub settings: BTreeMap<String, String>,
    /// What all servers share; only for a server that enrols.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<Shared>,
}

/// What all servers share, and no other machine may know.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Shared {
    /// Files of keys and certificates: name and content.
    pub files: Vec<(String, String)>,
    /// The content of the store's key file, where values are sealed.
    pub sealing_keys: Option<String>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

/// `POST /sampan/v1/tokens`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NewToken {
    /// What may join with it.
    pub role: TokenRole,
    /// Its life in seconds; 0 is for ever, and `None` a day.
    #[serde(default)]
    pub ttl_seconds: Option<u64>,
    /// What it is for.
    #[serde(default)]
    pub description: String,
}

/// What a token demands of the machines that join with it, and what it gives them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
// An option of a newer version may be a restriction, and must not be skipped.
#[serde(default, deny_unknown_fields)]
pub struct TokenOptions {
    /// How many machines may join; any number if `None`.
    pub max_uses: Option<u32>,
    /// Whether each machine waits for an administrator's approval.
    pub approval: bool,
    /// Whether nodes append an ID to their names.
    pub node_id: bool,
    /// Labels that the nodes get, and cannot change.
    pub labels: BTreeMap<String, String>,
    /// The pattern by which a node's name gives its site, such as `{site}-gw*`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site_from_name: Option<String>,
    /// Whether each machine waits for an approval that names its site.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub site_at_approval: bool,
}

impl TokenOptions {
    /// Whether no option is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether each machine needs a site that the token does not name.
    pub(crate) fn needs_site(&self) -> bool {
        self.site_from_name.is_some() || self.site_at_approval
    }

    /// Whether machines may have to wait for approval.
    pub fn may_wait(&self) -> bool {
        self.approval || self.needs_site()
    }
}

/// `POST /sampan/v1/restricted-tokens`. It has a route of its own because older servers skip unknown fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NewRestrictedToken {
    /// Role, life and description.
    pub token: NewToken,
    /// The options.
    pub options: TokenOptions,
}

/// `PUT /sampan/v1/join-requests/MACHINE`: an administrator's decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Decision {
    /// The machine joins at its next attempt.
    Approved,
    /// The machine's key is refused.
    Denied,
}

/// `PUT /sampan/v1/site-approvals/MACHINE`. It has a route of its own because older servers would not assign the site.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SiteApproval {
    /// The machine's site.
    pub site: String,
}

/// `GET /sampan/v1/join-requests`: a machine that needs approval to join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The name that it will have.
    pub name: String,
    /// Its key.
    pub key: KeyId,
    /// The address from which its first request came, which may be that of a NAT or proxy.
    pub address: Option<IpAddr>,
    /// The id of its token.
    pub token: String,
    /// When it first asked, in seconds since 1970.
    pub since: i64,
    /// `None` while it waits.
    pub decision: Option<Decision>,
    /// The site that it will have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

impl JoinRequest {
    /// The beginning of the key, as it is shown to users.
    pub fn short_key(&self) -> String {
        self.key.to_string().chars().take(16).collect()
    }
}

/// The answer to a new token: the only time that the token is shown.
#[derive(Clone, Serialize, Deserialize)]
pub struct CreatedToken {
    /// The token, whole.
    pub token: String,
    /// What is known of it from now on.
    #[serde(flatten)]
    pub info: TokenInfo,
}

impl std::fmt::Debug for CreatedToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CreatedToken").field("info", &self.info).finish_non_exhaustive()
    }
}

/// `GET /sampan/v1/tokens`: what is known of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenInfo {
    /// Its public name.
    pub id: String,
    /// What may join with it.
    pub role: TokenRole,
    /// What it is for.
    pub description: String,
    /// When it was made, in seconds since 1970.
    pub created: i64,
    /// When it ends, in seconds since 1970; never where there is none.
    pub expires: Option<i64>,
    /// Its options.
    #[serde(default, skip_serializing_if = "TokenOptions::is_default")]
    pub options: TokenOptions,
    /// How many machines have joined with it; counted only for tokens with options.
    #[serde(default)]
    pub uses: Option<u32>,
    /// How many machines wait for approval.
    #[serde(default)]
    pub waiting: usize,
}

/// `PUT /sampan/v1/members/ID`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Addresses {
    /// `host:port` each.
    pub addresses: Vec<String>,
}

/// The answer to `DELETE /sampan/v1/nodes/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNode {
    /// The name that the machine had.
    pub name: String,
    /// Its key, which is refused from now on.
    pub key: KeyId,
}

/// `GET /sampan/v1/certificates` and the answer to `POST /sampan/v1/certificates/rotate`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationStatus {
    /// Which authorities these are.
    pub generation: u64,
    /// How far a change of authorities is, in one line.
    pub phase: String,
    /// Whether none is under way.
    pub settled: bool,
    /// The authorities of servers by their fingerprints, and what each does.
    pub server_authorities: Vec<(String, String)>,
}
