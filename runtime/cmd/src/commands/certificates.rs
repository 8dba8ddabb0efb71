//! `sampan certificate list` and `revoke`: users' certificates, through the server that runs on this machine.

use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use sampan_join::{AdminClient, CertificateList, JoinError, ListedCertificate, Member, Revoke};
use sampan_pki::Revoked;
use sampan_util::bounded;
use sampan_util::error::chain;

use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::{print, warn};
use sampan_config::args::{IssuedBefore, RevokeArgs};
use sampan_dev::admin_client::{block_on, client};

/// How long a revocation is repeated while this server replaces the administrator's certificate.
const REPEAT_FOR: Duration = Duration::from_secs(30);
const REPEAT_PAUSE: Duration = Duration::from_millis(100);
/// How long each server may take to confirm the revocations.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `sampan kubeconfig` waits for the server to record a certificate.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a server enforces the revocations.
#[derive(Debug, PartialEq, Eq)]
enum Enforcement {
    Confirmed,
    /// It did not confirm, for this reason.
    Unknown(String),
}

pub(super) fn list(data_dir: &Path) -> Result<ExitCode, CommandError> {
    let (client, _) = client(Some(data_dir.to_owned()))?;
    let list = block_on(client.certificates())?;
    print(&table(&list.certificates, Timestamp::now()));
    print(&rules(&list));
    if let Some(restored) = list.restored_without_revocations {
        warn(&format!(
            "on {restored:.0} the database was restored on a machine without the cluster's revocations: what was revoked \
             after the snapshot is valid again; 'sampan certificate revoke --issued-before now' revokes all users' certificates"
        ));
    }
    if !list.revocations.is_empty() || list.certificates.iter().any(|listed| listed.revoked.is_some()) {
        let servers = servers(&client)?;
        servers.iter().filter_map(|(name, state)| problem(name, state)).for_each(|problem| warn(&problem));
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn revoke(data_dir: &Path, args: RevokeArgs) -> Result<ExitCode, CommandError> {
    let admin = || bounded::read_small(data_dir.join("tls/admin.crt")).ok();
    let (first, _) = client(Some(data_dir.to_owned()))?;
    let (now, old_admin) = (block_on(first.certificates())?.now, admin());
    let wanted = request(args, now)?;
    let (client, covered) = send(data_dir, &wanted)?;
    print(&outcome(&wanted, &covered));
    if admin() != old_admin {
        print(
            "This server's administrator has a new key: the server has rewritten its kubeconfig, and 'sampan kubeconfig' \
             prints it. Replace all copies.\n",
        );
    }
    let servers = servers(&client)?;
    servers.iter().filter_map(|(name, state)| problem(name, state)).for_each(|problem| warn(&problem));
    Ok(ExitCode::SUCCESS)
}

/// Lets the running server record the certificate that `sampan kubeconfig` has issued. A server that does not respond
/// records it at its next start.
pub(super) fn record(data_dir: &Path) {
    if let Ok((client, _)) = client(Some(data_dir.to_owned())) {
        drop(block_on(async { Ok(tokio::time::timeout(RECORD_TIMEOUT, client.certificates()).await) }));
    }
}

/// The request for the arguments. `now` lies after the issue of every existing certificate.
fn request(args: RevokeArgs, now: Timestamp) -> Result<Revoke, CommandError> {
    if let Some(file) = &args.file {
        let found = sampan_join::certificates_in(file).with_context(|| "--file cannot be used".to_owned())?;
        return Ok(Revoke::Certificates(found));
    }
    if !args.ids.is_empty() {
        return Ok(Revoke::Keys(args.ids));
    }
    let before = match args.issued_before {
        None | Some(IssuedBefore::Now) => now,
        Some(IssuedBefore::Time(time)) if time <= now => time,
        Some(IssuedBefore::Time(time)) => {
            return Err(CommandError::new(format!(
                "--issued-before: {time} is in the future; it is {now:.0}"
            )));
        }
    };
    Ok(Revoke::Issued { user: args.user, before })
}

/// Sends the request until there is a response. If it revokes the certificate with which it is sent, the connection ends
/// without one, and the next attempt has the administrator's new certificate.
fn send(data_dir: &Path, wanted: &Revoke) -> Result<(AdminClient, Vec<ListedCertificate>), CommandError> {
    let deadline = Instant::now() + REPEAT_FOR;
    loop {
        // The files of key and certificate are replaced one after the other.
        let error = match client(Some(data_dir.to_owned())) {
            Err(error) => error,
            Ok((client, _)) => match block_on(async { Ok(client.revoke(wanted).await) })? {
                Ok(covered) => return Ok((client, covered)),
                Err(error @ (JoinError::Unreachable { .. } | JoinError::Refused { code: 401, .. })) => {
                    CommandError::caused("the server did not confirm the revocation", error)
                }
                Err(error) => return Err(CommandError::caused("the server refused the request", error)),
            },
        };
        if Instant::now() >= deadline {
            return Err(error);
        }
        std::thread::sleep(REPEAT_PAUSE);
    }
}

/// Asks each of several servers for the list: one that responds enforces all revocations made so far.
fn servers(client: &AdminClient) -> Result<Vec<(String, Enforcement)>, CommandError> {
    block_on(async {
        let members = match client.members().await {
            // `sampan dev` has no other servers.
            Err(JoinError::Refused { code: 404, .. }) => Vec::new(),
            members => members?,
        };
        let asked = members.iter().filter(|_| members.len() > 1).map(|state| async {
            (state.member.name.clone(), Box::pin(enforcement(client, &state.member)).await)
        });
        Ok(futures::future::join_all(asked).await)
    })
}

async fn enforcement(client: &AdminClient, member: &Member) -> Enforcement {
    let asking = async { client.of_member(member)?.certificates().await };
    match tokio::time::timeout(CONFIRM_TIMEOUT, asking).await {
        Ok(Ok(_)) => Enforcement::Confirmed,
        Ok(Err(error)) => Enforcement::Unknown(chain(&error)),
        Err(_) => Enforcement::Unknown("it does not respond".to_owned()),
    }
}

fn problem(server: &str, state: &Enforcement) -> Option<String> {
    match state {
        Enforcement::Confirmed => None,
        Enforcement::Unknown(why) => Some(format!(
            "the server {server} has not confirmed the revocations ({why}); it enforces them as soon as it reaches the other servers"
        )),
    }
}

fn outcome(wanted: &Revoke, covered: &[ListedCertificate]) -> String {
    let mut text = String::new();
    // Writing to a String cannot fail.
    for ListedCertificate { certificate, .. } in covered {
        let _ = writeln!(text, "certificate {} of {} is revoked", certificate.short_key(), certificate.user);
    }
    if let Revoke::Issued { user, before } = wanted {
        let _ = writeln!(text, "{}, also those that are not listed", rule(user.as_deref(), *before));
        if covered.is_empty() {
            text.push_str(
                "No listed certificate is among them; 'sampan certificate list' shows the users' names.\n",
            );
        }
    }
    text
}

fn rule(user: Option<&str>, before: Timestamp) -> String {
    format!("certificates of {} that were issued before {before:.0} are revoked", user.unwrap_or("all users"))
}

fn rules(list: &CertificateList) -> String {
    let lines = list.revocations.iter().filter_map(|entry| match &entry.revoked {
        Revoked::Issued { user, before } => Some(rule(user.as_deref(), *before) + "\n"),
        _ => None,
    });
    lines.collect()
}

fn table(certificates: &[ListedCertificate], now: Timestamp) -> String {
    let mut sorted = Vec::from_iter(certificates);
    sorted.sort_by_key(|listed| (listed.certificate.user.clone(), listed.certificate.issued));
    let width = sorted.iter().map(|listed| listed.certificate.user.len()).fold("USER".len(), usize::max);
    let line = |[id, user, issued, expires, state, groups]: [&str; 6]| {
        format!("{id:<18} {user:<width$}  {issued:<22} {expires:<22} {state:<8} {groups}\n")
    };
    let mut text = line(["ID", "USER", "ISSUED", "EXPIRES", "STATE", "GROUPS"]);
    for ListedCertificate { certificate, revoked } in sorted {
        let issued = certificate.issued.map_or_else(|| "unknown".to_owned(), |issued| format!("{issued:.0}"));
        let state = match revoked {
            Some(_) => "revoked",
            None if certificate.expires < now => "expired",
            None => "valid",
        };
        let groups =
            if certificate.groups.is_empty() { "-".to_owned() } else { certificate.groups.join(",") };
        let expires = format!("{:.0}", certificate.expires);
        text.push_str(&line([certificate.short_key(), &certificate.user, &issued, &expires, state, &groups]));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use sampan_config::args::{CertificateCommand, Command, parse};

    #[test]
    fn only_arguments_that_select_certificates_make_a_request() {
        let now: Timestamp = "2026-03-01T00:00:00Z".parse().unwrap();
        let issued = |user: Option<&str>, before: &str| {
            Some(Revoke::Issued { user: user.map(str::to_owned), before: before.parse().unwrap() })
        };
        for (arguments, wanted) in [
            ("", None),
            ("0123abcd", Some(Revoke::Keys(vec!["0123abcd".to_owned()]))),
            ("0123abcd --user jane", None),
            ("--user=", None),
            ("--user jane", issued(Some("jane"), "2026-03-01T00:00:00Z")),
            ("--issued-before now", issued(None, "2026-03-01T00:00:00Z")),
            ("--user jane --issued-before 2026-02-01", issued(Some("jane"), "2026-02-01T00:00:00Z")),
            ("--issued-before 2026-02-01T12:00:00+02:00", issued(None, "2026-02-01T10:00:00Z")),
            ("--issued-before 2026-02-01T12:00:00", None),
            ("--issued-before 2027-01-01", None),
        ] {
            let words = ["sampan", "certificate", "revoke"].into_iter().chain(arguments.split_whitespace());
            let made = parse(words.map(Into::into).collect()).ok().and_then(|cli| {
                let Command::Certificate(args) = cli.command else { unreachable!() };
                let CertificateCommand::Revoke(args) = args.command else { unreachable!() };
                request(args, now).ok()
            });
            assert_eq!(made, wanted, "{arguments}");
        }
    }
}
