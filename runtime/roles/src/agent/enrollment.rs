//! How an agent joins its cluster: once, with a token; after it was removed, again with a new token.

pub(super) mod server_urls;

use std::path::Path;
use std::time::{Duration, Instant};

use sampan_join::{Enrollment, JoinError, JoinToken, Joined, UniqueName, enroll_as, joined, renew};
use sampan_pki::MachineRole;
use sampan_util::{bounded, kept};

use super::data_plan::JoinBackoff;
use crate::machine;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::{AgentSettings, Join};
use sampan_process::supervisor::Supervisor;

/// The time after which an unchanged reason for waiting is logged again.
const LOG_AGAIN: Duration = Duration::from_secs(600);
/// The file in the machine's directory with the id of the token with which it joined.
const TOKEN_FILE: &str = "joined-with";

/// Returns this machine's identity and settings in its cluster; joins the cluster first if it has not joined yet.
pub(super) async fn join(
    settings: &AgentSettings,
    supervisor: &Supervisor,
    backoff: &JoinBackoff<'_>,
) -> Result<Joined, CommandError> {
    backoff.resume().await;
    let tls = settings.node.data_dir.join("tls");
    let known = joined(&tls).map_err(|error| match error {
        JoinError::File { .. } => CommandError::caused("this machine's keys cannot be used", error),
        _ => lost_identity_error(settings, &sampan_util::error::chain(&error)),
    })?;
    match (known, &settings.join) {
        (Some(known), _) => {
            let known = check_identity(known, settings)?;
            known.keep_copies();
            ensure_cluster_settings(known, settings, supervisor, backoff).await
        }
        (None, Some(join)) => enroll(settings, supervisor, backoff, join, &tls).await,
        (None, None) => Err(CommandError::new(
            "this machine has not joined a cluster yet: name one with --server https://HOST:6443 and --token; \
             'sampan token create --role agent' on a server creates one",
        )),
    }
}

fn check_identity(known: Joined, settings: &AgentSettings) -> Result<Joined, CommandError> {
    if known.roles.contains(&MachineRole::Server) {
        return Err(CommandError::new(format!(
            "{} is the data directory of a server; run 'sampan server', or name another directory with --data-dir",
            settings.node.data_dir.display()
        )));
    }
    if known.name != settings.node.name && !UniqueName::extends(&settings.node.name, &known.name) {
        return Err(CommandError::new(format!(
            "this machine joined its cluster as {:?} and cannot be renamed; start it with --node-name {}",
            known.name, known.name
        )));
    }
    Ok(known)
}

/// The error for a machine that has lost its identity, with the cure.
fn lost_identity_error(settings: &AgentSettings, why: &str) -> CommandError {
    CommandError::new(format!(
        "{why}; put back a copy of the file, or run 'sampan node remove {}' on a server, delete {}, and start with \
         --server and a new --token",
        settings.node.name,
        settings.node.data_dir.join("tls").display()
    ))
}

/// Fetches the cluster's settings again if their file is lost: the node cannot start without its address ranges.
async fn ensure_cluster_settings(
    mut known: Joined,
    settings: &AgentSettings,
    supervisor: &Supervisor,
    backoff: &JoinBackoff<'_>,
) -> Result<Joined, CommandError> {
    if known.is_complete() || !known.settings.is_empty() {
        return Ok(known);
    }
    let lost = format!("{} is missing or damaged", known.dir.join("cluster.json").display());
    let stored = sampan_agent::stored_addresses(&settings.node.data_dir.join("agent"));
    let mut servers: Vec<String> = stored.iter().map(|address| format!("https://{address}")).collect();
    servers.extend(server_urls::remember(settings));
    if servers.is_empty() {
        return Err(CommandError::new(format!("{lost}; name a server with --server, which sends it again")));
    }
    loop {
        let Err(error) = renew(&mut known, &servers, &[]).await else {
            backoff.succeeded();
            return Ok(known);
        };
        let why = format!("{lost}, and no server has sent it again: {}", sampan_util::error::chain(&error));
        if !error.may_pass() {
            backoff.refused();
            return Err(lost_identity_error(settings, &why));
        }
        tracing::warn!("{why}");
        supervisor.waiting(&why);
        backoff.pause().await;
    }
}

async fn enroll(
    settings: &AgentSettings,
    supervisor: &Supervisor,
    backoff: &JoinBackoff<'_>,
    join: &Join,
    tls: &Path,
) -> Result<Joined, CommandError> {
    let data_dir = &settings.node.data_dir;
    if std::fs::read_dir(tls).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(CommandError::new(format!(
            "{} holds a cluster of its own; to join another, start with an empty directory (--data-dir)",
            data_dir.display()
        )));
    }
    let token = join.token.clone().ok_or_else(|| {
        CommandError::new("this machine has not joined yet: give it a token with --token; 'sampan token create --role agent' on a server creates one")
    })?;
    let mut wanted = Enrollment {
        server: join.url.clone(),
        token,
        name: settings.node.name.clone(),
        roles: vec![MachineRole::Node],
        addresses: Vec::new(),
        dir: tls.to_owned(),
    };
    let (mut urls, mut logged) = (server_urls::candidates(&join.url), (String::new(), Instant::now()));
    loop {
        let outcome = attempt(&mut wanted, &mut urls, &settings.unique_name).await;
        if !outcome.as_ref().is_err_and(JoinError::is_denial) {
            machine::clean_up_failed_join(&outcome, data_dir);
        }
        match outcome {
            Err(error) if error.may_pass() => {
                let why = sampan_util::error::chain(&error);
                supervisor.waiting(&format!("cannot join yet: {why}"));
                if why != logged.0 || logged.1.elapsed() >= LOG_AGAIN {
                    tracing::warn!(why, "cannot join yet; retrying");
                    logged = (why, Instant::now());
                }
                backoff.pause().await;
            }
            outcome => {
                let outcome = outcome.inspect_err(|_| backoff.refused());
                let joined = outcome.with_context(|| format!("cannot join {}", join.url))?;
                backoff.succeeded();
                record_token(tls, &wanted.token)?;
                server_urls::store(data_dir, &urls);
                return Ok(joined);
            }
        }
    }
}

/// Tries to join at each URL. The first at which a server responds becomes the only one.
async fn attempt(
    wanted: &mut Enrollment,
    urls: &mut Vec<String>,
    unique: &UniqueName,
) -> Result<Joined, JoinError> {
    let mut failures = Vec::new();
    for url in urls.clone() {
        wanted.server.clone_from(&url);
        match Box::pin(enroll_as(wanted, Some(unique))).await {
            Err(
                error @ (JoinError::Unreachable { .. }
                | JoinError::NotProven { .. }
                | JoinError::Answer { .. }),
            ) if urls.len() > 1 => {
                failures.push(sampan_util::error::chain(&error));
            }
            outcome => {
                *urls = vec![url];
                return outcome;
            }
        }
    }
    Err(JoinError::Unreachable { server: "the server".to_owned(), source: failures.join("; ").into() })
}

/// Stores the id of the token with which the machine joined: after the machine was removed, it cannot join again with
/// that token.
fn record_token(tls: &Path, token: &str) -> Result<(), CommandError> {
    let path = tls.join(TOKEN_FILE);
    let id = token.parse::<JoinToken>().map(|token| token.id).unwrap_or_default();
    std::fs::write(&path, &id).with_context(|| format!("{} cannot be written", path.display()))?;
    kept::keep_with_copy(&path, id.as_bytes());
    Ok(())
}

/// Called after this machine was removed from its cluster. If a new token is given, deletes the machine's old
/// identity, so that it joins again as a new machine.
pub(super) fn forget_removed(settings: &AgentSettings, why: &str) -> Result<(), CommandError> {
    let data_dir = &settings.node.data_dir;
    let tls = data_dir.join("tls");
    let given = settings.join.as_ref().and_then(|join| join.token.as_deref());
    let path = tls.join(TOKEN_FILE);
    let [used, copy] = [&path, &kept::copy_of(&path)].map(|path| bounded::read_small_string(path).ok());
    // A wrong bit in one of the two files must not make the old token look new.
    let used = [used, copy].into_iter().flatten().min_by_key(|used| is_new(given, Some(used)));
    if !is_new(given, used.as_deref()) {
        let old = if used.is_none() {
            "; it joined as an older version, and needs an empty --data-dir, too"
        } else {
            ""
        };
        return Err(CommandError::new(format!("{why}{old}")));
    }
    tracing::warn!(why, "joining again with the new token");
    for name in ["tls", "agent"] {
        let path = data_dir.join(name);
        std::fs::remove_dir_all(&path).with_context(|| format!("{} cannot be removed", path.display()))?;
    }
    Ok(())
}

/// Whether the given token is another one than that with which the machine joined; `false` if the latter is unknown.
fn is_new(given: Option<&str>, used: Option<&str>) -> bool {
    let given = given.and_then(|given| given.parse::<JoinToken>().ok());
    given.zip(used).is_some_and(|(given, used)| given.id != used)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_token_brings_a_removed_machine_back() {
        let token = |id: &str| format!("K10{}::agent:{id}.{}", "0".repeat(64), "a".repeat(32));
        let (first, second) = (token("abcdef"), token("ghjkmn"));
        for (given, used, new) in [
            (Some(first.as_str()), Some("abcdef"), false),
            (Some(second.as_str()), Some("abcdef"), true),
            (None, Some("abcdef"), false),
            // The machine joined with a version that did not store the token's id.
            (Some(second.as_str()), None, false),
        ] {
            assert_eq!(is_new(given, used), new, "{given:?} {used:?}");
        }
    }
}
