//! The site of a machine that joins: its token names it, or gives the pattern by which it follows from the machine's name.
//!
//! Each certificate of a site's node states its site, so that a restored database learns it again.

use std::collections::{BTreeMap, BTreeSet};

use sampan_api::sites;
use sampan_api::status::Status;
use sampan_apiserver::{ASSIGNED_LABELS, CERTIFIED_SITES, LABELS_APPLIED, SiteRecord};
use sampan_pki::CertifiedSite;
use sampan_store::{Compare, Op, RangeRequest};
use serde::Deserialize;

use super::Inner;
use super::identities::NODES;
use super::records::{self, Records};
use crate::wire::TokenOptions;
use crate::{KeyId, TokenRole};

/// What stands for the site in a pattern.
const PLACEHOLDER: &str = "{site}";
/// The record with the key of the machine that last got a site. Only its revision is read.
const LAST_ASSIGNMENT: &str = "/sampan/last-site-assignment";
/// How many Nodes are read at a time.
const PAGE: usize = 64;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Labelled {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Node {
    metadata: Labelled,
}

impl Labelled {
    fn is_at(&self, site: &str) -> bool {
        self.site() == Some(site)
    }

    fn site(&self) -> Option<&str> {
        sites::site_of(Some(&self.labels))
    }
}

pub(super) fn check_name(site: &str) -> Result<(), Status> {
    sites::invalid_name(site)
        .map_or(Ok(()), |why| Err(Status::bad_request(format!("invalid site {site:?}: {why}"))))
}

/// Checks the options of a new token that concern sites.
pub(super) fn check_options(role: TokenRole, options: &TokenOptions) -> Result<(), Status> {
    let named = options.labels.get(sites::LABEL);
    let sources = [named.is_some(), options.site_from_name.is_some(), options.site_at_approval];
    if sources.into_iter().filter(|is_given| *is_given).count() > 1 {
        return Err(Status::bad_request(
            "a token has only one of --site, --site-from-name and --site-at-approval",
        ));
    }
    if role == TokenRole::Server {
        return Err(Status::bad_request(
            "sites are only for agents' tokens: a server has the whole database",
        ));
    }
    if let Some(pattern) = options.site_from_name.as_ref().filter(|pattern| !is_pattern(pattern)) {
        return Err(Status::bad_request(format!(
            "invalid pattern {pattern:?}: expected a node's name with {PLACEHOLDER} in it, and perhaps with * at its end"
        )));
    }
    named.map_or(Ok(()), |site| check_name(site))
}

fn is_pattern(pattern: &str) -> bool {
    let is_literal =
        |text: &str| text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
    let parts = pattern.strip_suffix('*').unwrap_or(pattern).split_once(PLACEHOLDER);
    pattern.len() <= 253 && parts.is_some_and(|(before, after)| is_literal(before) && is_literal(after))
}

/// The site that a token gives a machine with this name.
pub(super) fn of_token<'a>(options: &'a TokenOptions, name: &'a str) -> Option<&'a str> {
    match &options.site_from_name {
        Some(pattern) => from_name(pattern, name),
        None => sites::site_of(Some(&options.labels)),
    }
}

/// The longest part of a name that fits the placeholder, if it is a valid site.
fn from_name<'a>(pattern: &str, name: &'a str) -> Option<&'a str> {
    let (before, after) = pattern.split_once(PLACEHOLDER)?;
    let rest = name.strip_prefix(before)?;
    let site = match after.strip_suffix('*') {
        Some(after) => rest.rsplit_once(after)?.0,
        None => rest.strip_suffix(after)?,
    };
    sites::invalid_name(site).is_none().then_some(site)
}

/// The condition that no machine gets a site from now on. It keeps a later result of [`needs_approval`] valid.
pub(super) async fn no_further_assignment(inner: &Inner) -> Result<Compare, Status> {
    Ok(inner.records.read_one(LAST_ASSIGNMENT).await?.unchanged())
}

/// The step that fails the concurrent transactions with the condition [`no_further_assignment`].
pub(super) fn record_assignment(key: KeyId) -> Result<Op, Status> {
    records::put(LAST_ASSIGNMENT, &key)
}

/// The names of the machines that register at a site if they have no Node.
pub(super) async fn machines(records: &Records) -> Result<BTreeSet<String>, Status> {
    let assigned = records.list::<Labelled>(ASSIGNED_LABELS).await?.into_iter();
    Ok(assigned
        .filter(|(_, record)| sites::site_of(Some(&record.labels)).is_some())
        .map(|(name, _)| name)
        .collect())
}

/// Whether a machine needs an approval. It chooses its name itself, so by its name it may only be the first of a site.
pub(super) async fn needs_approval(
    inner: &Inner,
    options: &TokenOptions,
    name: &str,
) -> Result<bool, Status> {
    match of_token(options, name) {
        _ if options.approval => Ok(true),
        Some(site) if options.site_from_name.is_some() => has_machine(inner, site, name).await,
        site => Ok(site.is_none() && options.needs_site()),
    }
}

/// Whether a site has a Node, or a machine of another name that may still register.
async fn has_machine(inner: &Inner, site: &str, name: &str) -> Result<bool, Status> {
    let assigned = inner.records.list::<Labelled>(ASSIGNED_LABELS).await?;
    if assigned.iter().any(|(node, record)| node != name && record.is_at(site)) {
        return Ok(true);
    }
    let mut next = Some(RangeRequest::prefix(NODES.to_owned()).limit(PAGE));
    while let Some(request) = next {
        let page = inner.records.storage().range(request.clone()).await.map_err(records::unavailable)?;
        // A Node that an EncryptionConfiguration covers cannot be read here, and may be at the site.
        let mut nodes = page.kvs.iter().map(|kv| serde_json::from_slice::<Node>(&kv.value).ok());
        if nodes.any(|node| node.is_none_or(|node| node.metadata.is_at(site))) {
            return Ok(true);
        }
        next = request.after(&page);
    }
    Ok(false)
}

/// Refuses a site's machine the name of a Node that is elsewhere: the machine would see what that Node may see.
pub(super) async fn check_node(inner: &Inner, name: &str, site: &str) -> Result<(), Status> {
    let node = inner.records.read_one(&format!("{NODES}{name}")).await?;
    if !node.exists() || node.get::<Node>().ok().flatten().is_some_and(|node| node.metadata.is_at(site)) {
        return Ok(());
    }
    let why = format!(
        "the Node {name:?} exists, but not at the site {site:?}; delete it ('kubectl delete node {name}'), or choose another --node-name"
    );
    Err(crate::RefusalCause::NameTaken.status(why))
}

/// The step that deletes the record of a name's certificates.
pub(super) fn forget_certified(name: &str) -> Op {
    records::delete(&format!("{CERTIFIED_SITES}{name}"))
}

async fn last_certified(inner: &Inner, name: &str) -> Result<Option<SiteRecord>, Status> {
    inner.records.read_one(&format!("{CERTIFIED_SITES}{name}")).await?.get()
}

/// Whether the database knows this certificate of a machine. If not, it was restored from an older backup.
pub(super) async fn is_known(
    inner: &Inner,
    name: &str,
    key: KeyId,
    certified: &CertifiedSite,
) -> Result<bool, Status> {
    Ok(last_certified(inner, name).await?.is_some_and(|record| record.covers(&key.to_string(), certified)))
}

/// Records and returns the site for the next certificate of a machine that owns its name; `None` for a central node.
pub(super) async fn certify(inner: &Inner, name: &str, key: KeyId) -> Result<Option<CertifiedSite>, Status> {
    let Some(site) = present_site(inner, name, key).await? else { return Ok(None) };
    let serial = last_certified(inner, name).await?.map_or(0, |record| record.serial) + 1;
    let certified = CertifiedSite { name: site, serial };
    let record = SiteRecord::new(&key.to_string(), &certified);
    inner
        .records
        .change(Vec::new(), vec![records::put(&format!("{CERTIFIED_SITES}{name}"), &record)?])
        .await?;
    Ok(Some(certified))
}

/// The site of a machine's Node, or the one with which it will register.
async fn present_site(inner: &Inner, name: &str, key: KeyId) -> Result<Option<String>, Status> {
    #[derive(Deserialize)]
    struct Assigned {
        key: KeyId,
        labels: BTreeMap<String, String>,
    }

    // A Node that an EncryptionConfiguration covers cannot be read here.
    let node = inner.records.read_one(&format!("{NODES}{name}")).await?.get::<Node>().ok().flatten();
    if let Some(Node { metadata }) = node
        && (metadata.site().is_some() || metadata.annotations.contains_key(LABELS_APPLIED))
    {
        return Ok(metadata.site().map(str::to_owned));
    }
    let assigned = inner.records.read_one(&format!("{ASSIGNED_LABELS}{name}")).await?.get::<Assigned>()?;
    let labels = assigned.filter(|assigned| assigned.key == key).map(|assigned| assigned.labels);
    Ok(sites::site_of(labels.as_ref()).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_finds_the_site_in_a_name() {
        for (pattern, name, expected) in [
            ("{site}", "shop-7", Some("shop-7")),
            ("{site}*", "shop-7", Some("shop-7")),
            ("{site}", "shop.example", None),
            ("{site}-*", "shop-7-3f9a12c4", Some("shop-7")),
            ("{site}-gw*", "shop-7-gw2", Some("shop-7")),
            ("gw-{site}.example", "gw-oslo.example", Some("oslo")),
            ("gw-{site}", "raspberrypi", None),
            ("{site}-gw*", "-gw", None),
        ] {
            assert!(is_pattern(pattern), "{pattern}");
            assert_eq!(from_name(pattern, name), expected, "{pattern} {name}");
        }
        assert!(!["", "shop-*", "*{site}", "{site}-{site}", "(.*){site}"].into_iter().any(is_pattern));
    }
}
