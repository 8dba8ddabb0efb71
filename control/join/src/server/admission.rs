//! Admits a machine that shows a token: chooses its name, applies the token's options, and stores the outcome in one
//! transaction that depends on the token's record. So limits are exact, whichever servers the machines ask.

use std::net::IpAddr;

use jiff::Timestamp;
use sampan_api::status::Status;
use sampan_pki::MachineRole;
use sampan_store::{Compare, Op};

use super::identities::{self, Applicant, Proof};
use super::tokens::ValidToken;
use super::{Inner, approvals, labels, records, sites};
use crate::wire::{Decision, EnrollRequest, JoinRequest, TokenOptions};
use crate::{JoinToken, KeyId};

/// How often a transaction is tried again after a conflict with another one.
const ATTEMPTS: usize = 32;

/// A well-formed request to join.
pub(super) struct Candidate<'a> {
    pub(super) request: &'a EnrollRequest,
    pub(super) token: &'a JoinToken,
    pub(super) key: KeyId,
    pub(super) address: Option<IpAddr>,
}

/// A transaction, and the response if it succeeds: the machine's name, or why it must wait.
struct Plan {
    compares: Vec<Compare>,
    changes: Vec<Op>,
    outcome: Result<String, Status>,
}

impl Candidate<'_> {
    /// The names that the machine may get, the preferred one first.
    fn names(&self, options: &TokenOptions) -> &[String] {
        let EnrollRequest { name, unique_names, roles, .. } = self.request;
        let wants_id = options.node_id || unique_names.contains(name);
        if wants_id && !unique_names.is_empty() && *roles == [MachineRole::Node] {
            unique_names
        } else {
            std::slice::from_ref(name)
        }
    }

    /// Refuses a machine that still waits, from this server's copy of the store: repeated requests cost no consensus.
    pub(super) async fn check_not_waiting(
        &self,
        inner: &Inner,
        options: &TokenOptions,
    ) -> Result<(), Status> {
        let own = inner.records.peek::<JoinRequest>(&approvals::key(&self.token.id, self.key)).await?;
        match own {
            Some(own) if own.decision.is_none() && self.names(options).contains(&own.name) => {
                Err(approvals::refusal(&own))
            }
            _ => Ok(()),
        }
    }

    /// Gives the machine a name, and returns it.
    pub(super) async fn admit(&self, inner: &Inner, now: Timestamp) -> Result<String, Status> {
        for _ in 0..ATTEMPTS {
            let Some(Plan { compares, changes, outcome }) = self.plan(inner, now).await? else { continue };
            if changes.is_empty() || inner.records.change(compares, changes).await? {
                return outcome;
            }
        }
        Err(Status::unavailable("failed to store the machine's names; try again"))
    }

    /// Returns `None` if another machine has just taken the chosen name, and there is another one.
    async fn plan(&self, inner: &Inner, now: Timestamp) -> Result<Option<Plan>, Status> {
        let token = inner.tokens.check(self.token, &self.request.roles, now).await?;
        let requests = match token.options().may_wait() {
            true => approvals::of_token(inner, &self.token.id).await?,
            false => Vec::new(),
        };
        let names = self.names(token.options());
        let name = self.choose(inner, names, &requests).await?;
        let machine = Applicant {
            name,
            roles: &self.request.roles,
            key: self.key,
            addresses: &self.request.addresses,
            // The response carries them.
            holds: inner.config.pki.authorities().generation,
        };
        let observed = inner.identities.observe(&machine).await?;
        let (mut compares, mut changes) = match identities::plan(&machine, Proof::Key, &observed, now) {
            Err(status) if status.code == 409 && names.last() != Some(name) => return Ok(None),
            planned => planned?,
        };
        compares.push(token.unchanged());
        // A machine that repeats its request, because the response was lost, does not use the token again.
        if identities::owns_all(self.key, &observed)? {
            return Ok(Some(Plan { compares, changes, outcome: Ok(name.clone()) }));
        }
        token.check_uses()?;
        let mut site = sites::of_token(token.options(), name).map(str::to_owned);
        if token.options().site_from_name.is_some() {
            compares.push(sites::no_further_assignment(inner).await?);
        }
        // A request that waits or was denied stays so, even if its site has no other machine any more.
        let has_request = requests.iter().any(|request| request.key == self.key && request.name == *name);
        let is_denied =
            requests.iter().any(|one| one.key == self.key && one.decision == Some(Decision::Denied));
        if has_request || is_denied || sites::needs_approval(inner, token.options(), name).await? {
            let record = inner.records.read_one(&approvals::key(&self.token.id, self.key)).await?;
            compares.push(record.unchanged());
            let own: Option<JoinRequest> = record.get()?;
            let is_approved =
                |own: &JoinRequest| own.decision == Some(Decision::Approved) && own.name == *name;
            if !own.as_ref().is_some_and(is_approved) {
                let (changes, refusal) = self.enqueue(inner, &token, name, own, &requests)?;
                return Ok(Some(Plan { compares, changes, outcome: Err(refusal) }));
            }
            changes.push(records::delete(&record.key));
            site = own.and_then(|own| own.site).or(site);
        }
        changes.extend(token.count_use()?);
        if machine.roles.contains(&MachineRole::Node) {
            let mut assigned = token.options().labels.clone();
            if let Some(site) = site {
                sites::check_node(inner, name, &site).await?;
                changes.push(sites::record_assignment(self.key)?);
                assigned.insert(sampan_api::sites::LABEL.to_owned(), site);
            }
            changes.push(labels::assign(name, self.key, &assigned)?);
            // This precedes the transaction, so that full ranges use up neither name, token nor approval.
            inner.node_part(name).await?;
        }
        Ok(Some(Plan { compares, changes, outcome: Ok(name.clone()) }))
    }

    /// The name that the machine has or waits for; else the first that no other machine has or waits for; else the last.
    async fn choose<'a>(
        &'a self,
        inner: &Inner,
        names: &'a [String],
        requests: &[JoinRequest],
    ) -> Result<&'a String, Status> {
        if let [only] = names {
            return Ok(only);
        }
        let mut free = None;
        for name in names {
            let owner = inner.identities.owner(MachineRole::Node, name).await?.map(|owner| owner.key);
            let waiting = requests.iter().find(|request| request.name == *name).map(|request| request.key);
            match owner.or(waiting) {
                Some(key) if key == self.key => return Ok(name),
                Some(_) => {}
                None => free = free.or(Some(name)),
            }
        }
        Ok(free.or(names.last()).unwrap_or(&self.request.name))
    }

    /// The steps that record a request for approval, and the response to it. An approval is for one name only.
    fn enqueue(
        &self,
        inner: &Inner,
        token: &ValidToken,
        name: &str,
        own: Option<JoinRequest>,
        requests: &[JoinRequest],
    ) -> Result<(Vec<Op>, Status), Status> {
        let mut changes = Vec::new();
        match own {
            Some(own) if own.decision == Some(Decision::Denied) || own.name == name => {
                return Ok((changes, approvals::refusal(&own)));
            }
            Some(_) => {}
            None => changes.extend(approvals::make_room(requests, inner.config.max_waiting)?),
        }
        let request = JoinRequest {
            name: name.to_owned(),
            key: self.key,
            address: self.address,
            token: self.token.id.clone(),
            since: inner.now().as_second(),
            decision: None,
            site: sites::of_token(token.options(), name).map(str::to_owned),
        };
        changes.extend([records::put(&approvals::key(&request.token, self.key), &request)?, token.touch()?]);
        Ok((changes, approvals::refusal(&request)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sampan_pki::{Pki, ServingNames};

    use super::*;
    use crate::{
        JoinConfig, JoinService, Member, MemberState, Membership, MembershipError, NewToken, TokenRole,
    };

    struct NoMembers;

    #[async_trait::async_trait]
    impl Membership for NoMembers {
        async fn list(&self) -> Result<Vec<MemberState>, MembershipError> {
            Ok(Vec::new())
        }

        async fn add_learner(&self, _: Member) -> Result<(), MembershipError> {
            Ok(())
        }

        async fn promote(&self, _: u64) -> Result<(), MembershipError> {
            Ok(())
        }

        async fn remove(&self, _: u64) -> Result<(), MembershipError> {
            Ok(())
        }

        async fn update(&self, _: u64, _: Vec<String>) -> Result<(), MembershipError> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn of_two_machines_that_join_at_once_only_one_is_the_first_of_its_site() {
        let directory = tempfile::tempdir().unwrap();
        let pki = Pki::load_or_create(&directory.path().join("tls"), ServingNames::new(["s".to_owned()], []))
            .unwrap();
        let storage = Arc::new(sampan_store::MemoryStore::new());
        let service =
            JoinService::new(JoinConfig::new(storage, Arc::new(pki), Arc::new(NoMembers), "c", "s"));
        let wanted = NewToken { role: TokenRole::Agent, ttl_seconds: None, description: String::new() };
        let options = TokenOptions { site_from_name: Some("{site}-gw*".into()), ..TokenOptions::default() };
        let (inner, mut plans) = (&service.inner, Vec::new());
        for number in [1, 2] {
            let request = EnrollRequest {
                token: inner.create_token(&wanted, &options).await.unwrap().token,
                name: format!("shop-gw{number}"),
                unique_names: Vec::new(),
                roles: vec![MachineRole::Node],
                addresses: Vec::new(),
                request: String::new(),
            };
            let token: JoinToken = request.token.parse().unwrap();
            let candidate =
                Candidate { request: &request, token: &token, key: KeyId([number; 32]), address: None };
            plans.push(candidate.plan(inner, inner.now()).await.unwrap().unwrap());
        }
        for (plan, is_stored) in plans.into_iter().zip([true, false]) {
            assert!(plan.outcome.is_ok());
            assert_eq!(inner.records.change(plan.compares, plan.changes).await.unwrap(), is_stored);
        }
    }
}
