//! Requests of machines whose token needs an administrator's approval: one record for each token and key, from the
//! first attempt until the machine joins or the token is deleted.

use sampan_api::status::Status;
use sampan_store::Op;

use super::Inner;
use super::records;
use crate::wire::{Decision, JoinRequest};
use crate::{KeyId, RefusalCause};

const PREFIX: &str = "/sampan/join-requests/";
/// The shortest beginning of a key that selects a request.
const MIN_KEY_DIGITS: usize = 8;

/// Where the request of a key is stored.
pub(super) fn key(token: &str, key: KeyId) -> String {
    format!("{PREFIX}{token}/{key}")
}

/// The step that deletes all requests of a token.
pub(super) fn delete_all(token: &str) -> Op {
    // `0` follows `/`.
    Op::Delete { key: format!("{PREFIX}{token}/").into(), end: Some(format!("{PREFIX}{token}0").into()) }
}

/// The requests of a token.
pub(super) async fn of_token(inner: &Inner, token: &str) -> Result<Vec<JoinRequest>, Status> {
    let all = inner.records.list::<JoinRequest>(&format!("{PREFIX}{token}/")).await?;
    Ok(all.into_iter().map(|(_, request)| request).collect())
}

/// The response to a machine that is not approved. Agents of all versions try again after 429.
pub(super) fn refusal(request: &JoinRequest) -> Status {
    let (name, key) = (&request.name, request.short_key());
    if request.decision == Some(Decision::Denied) {
        return RefusalCause::Denied.status(format!(
            "an administrator has denied this machine's request to join (key {key}); 'sampan node approve {key}' on a server allows it after all"
        ));
    }
    let why = format!(
        "waiting for an administrator's approval (key {key}): run 'sampan node approve {name}' on a server"
    );
    Status::too_many_requests(why, 5)
}

/// Makes room for one more request among those of a token: returns the step that forgets the oldest denial, if that is
/// needed.
pub(super) fn make_room(requests: &[JoinRequest], limit: usize) -> Result<Option<Op>, Status> {
    if requests.len() < limit {
        return Ok(None);
    }
    let denied = requests.iter().filter(|request| request.decision == Some(Decision::Denied));
    let Some(oldest) = denied.min_by_key(|request| request.since) else {
        let why = format!(
            "too many machines ({limit}) already wait for approval with this token; 'sampan node pending' on a server \
             lists them"
        );
        return Err(Status::too_many_requests(why, 60));
    };
    Ok(Some(records::delete(&key(&oldest.token, oldest.key))))
}

/// The requests of all valid tokens, the oldest first.
pub(super) async fn list(inner: &Inner) -> Result<Vec<JoinRequest>, Status> {
    // After this read, this server's copy has the requests that other servers have accepted.
    inner.records.read_one(PREFIX).await?;
    let mut all = Vec::new();
    for token in inner.tokens.list(inner.now()).await? {
        if token.options.may_wait() {
            all.extend(of_token(inner, &token.id).await?);
        }
    }
    all.sort_by_key(|request| request.since);
    Ok(all)
}

/// Records an administrator's decision about the machine with this name, or this beginning of a key. A `site` replaces
/// the one that its token or name gives.
pub(super) async fn decide(
    inner: &Inner,
    machine: &str,
    decision: Decision,
    site: Option<&str>,
) -> Result<JoinRequest, Status> {
    loop {
        let found = select(&list(inner).await?, machine)?.clone();
        let record = inner.records.read_one(&key(&found.token, found.key)).await?;
        if record.get::<JoinRequest>()?.as_ref() != Some(&found) {
            continue;
        }
        let site = site.map(str::to_owned).or_else(|| found.site.clone());
        let decided = JoinRequest { decision: Some(decision), site, ..found };
        if decision == Decision::Approved && decided.site.is_none() {
            check_may_be_central(inner, &decided).await?;
        }
        let change = records::put(&record.key, &decided)?;
        if inner.records.change(vec![record.unchanged()], vec![change]).await? {
            tracing::info!(name = decided.name, key = %decided.key, ?decision, "a request to join was decided");
            return Ok(decided);
        }
    }
}

/// Refuses an approval without a site if the token is for machines at sites: a central node sees everything.
async fn check_may_be_central(inner: &Inner, request: &JoinRequest) -> Result<(), Status> {
    let tokens = inner.tokens.list(inner.now()).await?;
    if tokens.iter().any(|token| token.id == request.token && token.options.needs_site()) {
        let name = &request.name;
        return Err(Status::bad_request(format!(
            "{name} needs a site: run 'sampan node approve {name} --site SITE'"
        )));
    }
    Ok(())
}

/// Finds one request. Machines choose their names, so a name never takes precedence over a key.
fn select<'a>(requests: &'a [JoinRequest], machine: &str) -> Result<&'a JoinRequest, Status> {
    let has_key = |request: &&JoinRequest| {
        machine.len() >= MIN_KEY_DIGITS && request.key.to_string().starts_with(machine)
    };
    let mut found: Vec<&JoinRequest> = requests.iter().filter(has_key).collect();
    if found.is_empty() {
        found.extend(requests.iter().filter(|request| request.name == machine));
    }
    if found.iter().any(|request| request.decision != Some(Decision::Denied)) {
        found.retain(|request| request.decision != Some(Decision::Denied));
    }
    match found.as_slice() {
        [one] => Ok(*one),
        [] => {
            let why = format!("no machine {machine:?} waits for approval; 'sampan node pending' lists them");
            Err(Status::failure(404, "NotFound", why))
        }
        several => {
            let why = format!(
                "{} machines wait as {machine:?}; name one by its key, which 'sampan node pending' shows",
                several.len()
            );
            Err(Status::failure(409, "Conflict", why))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(name: &str, key: u8, decision: Option<Decision>) -> JoinRequest {
        let (name, token) = (name.to_owned(), "abcdef".to_owned());
        JoinRequest {
            name,
            key: KeyId([key; 32]),
            address: None,
            token,
            since: key.into(),
            decision,
            site: None,
        }
    }

    #[test]
    fn a_name_selects_one_machine_or_none() {
        let requests = [
            request("a", 1, None),
            request("a", 2, None),
            request("01010101", 3, None),
            request("b", 4, Some(Decision::Denied)),
            request("b", 5, None),
        ];
        for (machine, expected) in [
            ("a", Err(409)),
            ("02020202", Ok(2)),
            ("0202", Err(404)),
            ("01010101", Ok(1)),
            ("b", Ok(5)),
            ("04040404", Ok(4)),
        ] {
            let found = select(&requests, machine).map(|found| found.key.0[0]).map_err(|status| status.code);
            assert_eq!(found, expected, "{machine}");
        }
    }
}
