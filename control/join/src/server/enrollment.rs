//! Enrolment by token, and renewal by key: a machine's request is checked, its names are recorded, and
//! certificates over its key are issued.

use std::net::IpAddr;

use sampan_api::names::is_dns1123_subdomain;
use sampan_api::status::Status;
use sampan_pki::{CertifiedSite, ClientCertificate, MachineRole, PkiError};

use super::admission::Candidate;
use super::identities::{self, Applicant, Proof};
use super::tokens::CachedValidity;
use super::{Inner, authorities, members, sites};
use crate::token::JoinToken;
use crate::wire::{EnrollRequest, Membership, RenewRequest, RoleCertificate, Shared};
use crate::{KeyId, key};

/// The most names that a machine may offer.
const MAX_UNIQUE_NAMES: usize = 4;

/// A machine with a token becomes part of the cluster. `address` is where its request came from.
pub(super) async fn enroll(
    inner: &Inner,
    wanted: EnrollRequest,
    address: Option<IpAddr>,
) -> Result<Membership, Status> {
    let token: JoinToken =
        wanted.token.parse().map_err(|error: crate::TokenError| Status::bad_request(error.to_string()))?;
    let now = inner.now();
    let peeked = inner.tokens.peek(&token, &wanted.roles, now).await?;
    let is_usable = matches!(peeked, CachedValidity::Usable(_));
    let options = match peeked {
        CachedValidity::Usable(options) => options,
        CachedValidity::Unusable => inner.tokens.check(&token, &wanted.roles, now).await?.options().clone(),
        CachedValidity::Unknown => {
            inner.anonymous_limiter.take()?;
            inner.tokens.check(&token, &wanted.roles, now).await?.options().clone()
        }
    };
    let key = check(&wanted.name, &wanted.roles, &wanted.addresses, &wanted.request)?;
    check_not_revoked(inner, key)?;
    if wanted.unique_names.len() > MAX_UNIQUE_NAMES {
        return Err(Status::bad_request(format!("a machine may offer at most {MAX_UNIQUE_NAMES} names")));
    }
    wanted.unique_names.iter().try_for_each(|name| check_name(name))?;
    let candidate = Candidate { request: &wanted, token: &token, key, address };
    if options.may_wait() && is_usable {
        candidate.check_not_waiting(inner, &options).await?;
    }
    let shared = wanted.roles.contains(&MachineRole::Server).then(|| shared(inner)).transpose()?;
    // Each use of a token with options changes its record: concurrent attempts would only fail and repeat.
    let turn = if options.is_default() { None } else { Some(inner.token_lock.lock().await) };
    let name = Box::pin(candidate.admit(inner, now)).await?;
    drop(turn);
    tracing::info!(name, roles = ?wanted.roles, token = token.id, key = %key, "a machine enrolled");
    let machine =
        Applicant { name: &name, roles: &wanted.roles, key, addresses: &wanted.addresses, holds: 0 };
    let site = certify_site(inner, &machine).await?;
    let certificates = issue(inner, &machine, site.as_ref(), &wanted.request)?;
    membership(inner, &machine, certificates, shared).await
}

/// A machine that is part of the cluster gets new certificates: its key is known under its name, or
/// it shows certificates of ours over the same key (in a cluster that was restored from before).
pub(super) async fn renew(inner: &Inner, wanted: RenewRequest) -> Result<Membership, Status> {
    let key = check(&wanted.name, &wanted.roles, &wanted.addresses, &wanted.request)?;
    check_not_revoked(inner, key)?;
    let machine = Applicant {
        name: &wanted.name,
        roles: &wanted.roles,
        key,
        addresses: &wanted.addresses,
        // It reports when it has them.
        holds: 0,
    };
    if !inner.identities.is_known(&machine).await? {
        inner.anonymous_limiter.take()?;
    }
    let proof =
        if has_own_certificates(inner, &machine, &wanted.certificates) { Proof::Key } else { Proof::Known };
    let site = match shown_site(inner, &machine, &wanted.certificates) {
        // The database is older than the machine's site, which the API server recovers at its next request. If the key
        // were recorded without that site, it could get a central node's certificate by showing none.
        Some(shown) if !sites::is_known(inner, machine.name, key, &shown).await? => {
            let observed = inner.identities.observe(&machine).await?;
            identities::plan(&machine, proof, &observed, inner.now())?;
            Some(shown)
        }
        _ => {
            inner.identities.admit(&machine, proof, inner.now()).await?;
            certify_site(inner, &machine).await?
        }
    };
    let certificates = issue(inner, &machine, site.as_ref(), &wanted.request)?;
    membership(inner, &machine, certificates, None).await
}

/// Checks that a request is well formed; returns the key that it proves.
fn check(name: &str, roles: &[MachineRole], addresses: &[String], request: &str) -> Result<KeyId, Status> {
    check_name(name)?;
    match roles {
        [_] => {}
        [first, second] if first != second => {}
        _ => return Err(Status::bad_request("invalid roles: a machine must be a server, a node, or both")),
    }
    members::check_addresses(addresses)?;
    key::proven_key(request)
        .ok_or_else(|| Status::bad_request("the certificate request is not signed with an ECDSA P-256 key"))
}

/// Refuses a key that was revoked as a user's.
fn check_not_revoked(inner: &Inner, key: KeyId) -> Result<(), Status> {
    match inner.config.pki.ledger().revocations().of_key(&key.to_string()) {
        Some(entry) => {
            Err(Status::failure(403, "Forbidden", format!("this key was revoked on {:.0}", entry.at)))
        }
        None => Ok(()),
    }
}

fn check_name(name: &str) -> Result<(), Status> {
    match is_dns1123_subdomain(name).first() {
        None => Ok(()),
        Some(problem) => Err(Status::bad_request(format!(
            "invalid machine name {name:?}: {problem}; choose another --node-name"
        ))),
    }
}

/// Whether a machine shows, for each role, a machine's certificate of ours over its key and with its name.
fn has_own_certificates(inner: &Inner, machine: &Applicant<'_>, shown: &[String]) -> bool {
    machine.roles.iter().all(|role| shown.iter().any(|pem| is_own_certificate(inner, machine, *role, pem)))
}

fn is_own_certificate(inner: &Inner, machine: &Applicant<'_>, role: MachineRole, pem: &str) -> bool {
    crate::client::certificate_subject(pem)
        .is_some_and(|(name, key)| name == role.user(machine.name) && key == machine.key)
        && inner.config.pki.has_signed(pem).unwrap_or(false)
        && matches!(ClientCertificate::from_pem(pem), Ok(None))
}

/// The site in the newest of a machine's own certificates among those that it shows.
fn shown_site(inner: &Inner, machine: &Applicant<'_>, shown: &[String]) -> Option<CertifiedSite> {
    let own = shown.iter().filter(|pem| is_own_certificate(inner, machine, MachineRole::Node, pem));
    own.filter_map(|pem| CertifiedSite::from_pem(pem)).max_by_key(|site| site.serial)
}

/// The site for a machine's next certificate. A server's node has none there: the server has the whole database.
async fn certify_site(inner: &Inner, machine: &Applicant<'_>) -> Result<Option<CertifiedSite>, Status> {
    if machine.roles != [MachineRole::Node] {
        return Ok(None);
    }
    Box::pin(sites::certify(inner, machine.name, machine.key)).await
}

fn issue(
    inner: &Inner,
    machine: &Applicant<'_>,
    site: Option<&CertifiedSite>,
    request: &str,
) -> Result<Vec<RoleCertificate>, Status> {
    let issue = |role: &MachineRole| {
        let pem = inner.config.pki.issue_machine_at(*role, machine.name, site, request).map_err(internal)?;
        Ok(RoleCertificate { role: *role, pem })
    };
    machine.roles.iter().map(issue).collect()
}

fn shared(inner: &Inner) -> Result<Shared, Status> {
    let pki = &inner.config.pki;
    let files = sampan_pki::shared_files(&pki.authorities(), &pki.token_key_pem()).map_err(internal)?;
    let read = |keys: &super::SealingKeys| {
        keys().map_err(|error| Status::internal(format!("failed to read the store's keys: {error}")))
    };
    Ok(Shared { files, sealing_keys: inner.config.sealing_keys.as_ref().map(read).transpose()? })
}

async fn membership(
    inner: &Inner,
    machine: &Applicant<'_>,
    certificates: Vec<RoleCertificate>,
    shared: Option<Shared>,
) -> Result<Membership, Status> {
    let servers = members::list(inner).await?.into_iter().map(|state| state.member).collect();
    let mut settings = inner.config.settings.clone();
    if machine.roles.contains(&MachineRole::Node) {
        let part = inner.node_part(machine.name).await?;
        settings.insert(crate::NODE_INDEX.to_owned(), part.index.to_string());
        settings.extend(part.range.map(|range| (crate::CLUSTER_CIDR.to_owned(), range)));
    }
    Ok(Membership {
        name: Some(machine.name.to_owned()),
        certificates,
        life_seconds: inner.config.pki.life().as_secs(),
        authority: authorities::public(inner),
        servers,
        settings,
        shared,
    })
}

fn internal(error: PkiError) -> Status {
    Status::internal(sampan_util::error::chain(&error))
}
