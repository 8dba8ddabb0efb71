//! `sampan token`, `member`, `node` and `certificate`: requests to the server that runs on this machine.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use jiff::Timestamp;
use sampan_join::{
    AdminClient, Decision, JoinRequest, MemberState, NewToken, RotationStatus, TokenInfo, TokenOptions,
    TokenRole,
};
use sampan_store::Level;

use sampan_base::error::CommandError;
use sampan_config::args::{
    CertificateArgs, CertificateCommand, MemberArgs, MemberCommand, NodeAdminArgs, NodeCommand, TokenArgs,
    TokenCommand,
};
use sampan_dev::admin_client::{block_on, client};
use sampan_dev::clusters::select::Access;
use sampan_dev::clusters::target;
use sampan_dev::selected_dir;

fn selected_client(access: Access, given: Option<PathBuf>) -> Result<(AdminClient, PathBuf), CommandError> {
    match access {
        Access::Read => client(given),
        Access::Change => client(Some(selected_dir::to_change(given)?)),
    }
}

/// The same as [`client`] for a command about a `subject` that only `sampan server` has. A change is announced.
pub(super) fn server_client(
    access: Access,
    given: Option<PathBuf>,
    subject: &str,
) -> Result<(AdminClient, PathBuf), CommandError> {
    let (client, data_dir) = selected_client(access, given)?;
    if matches!(sampan_join::joined(&data_dir.join("tls")), Ok(None)) {
        return Err(CommandError::new(format!(
            "{} is a development cluster, which has no {subject}; this command is for clusters of 'sampan server'",
            target::describe(&data_dir)
        )));
    }
    if access == Access::Change {
        target::announce(&data_dir);
    }
    Ok((client, data_dir))
}

pub(super) fn token(args: TokenArgs) -> Result<ExitCode, CommandError> {
    let access = Access::change_if(!matches!(args.command, TokenCommand::List));
    let (client, _) = server_client(access, args.data.data_dir, "join tokens")?;
    let text = match args.command {
        TokenCommand::Create {
            ttl,
            role,
            description,
            max_uses,
            require_approval,
            with_node_id,
            node_label,
            site,
            site_from_name,
            site_at_approval,
        } => {
            let role = match role {
                sampan_config::args::TokenRole::Agent => TokenRole::Agent,
                sampan_config::args::TokenRole::Server => TokenRole::Server,
            };
            let wanted =
                NewToken { role, ttl_seconds: Some(sampan_api::duration::ceil_seconds(ttl)), description };
            let labels = node_label.iter().map(|text| text.split_once('=').unwrap_or((text.as_str(), "")));
            let labels = labels.chain(site.as_deref().map(|site| (sampan_api::sites::LABEL, site)));
            let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            let options = TokenOptions {
                max_uses,
                approval: require_approval,
                node_id: with_node_id,
                labels,
                site_from_name,
                site_at_approval,
            };
            format!("{}\n", block_on(client.create_token_with(&wanted, &options))?.token)
        }
        TokenCommand::List => tokens(&block_on(client.tokens())?, Timestamp::now()),
        TokenCommand::Revoke { ids } => {
            let mut text = String::new();
            for id in ids {
                let revoked = block_on(client.revoke_token(&id))?;
                // Writing to a String cannot fail.
                let _ = writeln!(text, "token {} is revoked", revoked.id);
            }
            text
        }
    };
    super::print(&text);
    Ok(ExitCode::SUCCESS)
}

fn tokens(tokens: &[TokenInfo], now: Timestamp) -> String {
    let width =
        tokens.iter().map(|token| option_list(&token.options).len()).fold("OPTIONS".len(), usize::max);
    // Scripts read the description from the fourth column, so the others appear only where they say something.
    let has_options = tokens.iter().any(|token| !token.options.is_default());
    let more = |uses: &str, waiting: &str, options: &str| {
        if has_options { format!("{uses:<10} {waiting:<8} {options:<width$} ") } else { String::new() }
    };
    let mut text = format!(
        "{:<12} {:<8} {:<22} {}DESCRIPTION\n",
        "ID",
        "ROLE",
        "EXPIRES",
        more("USES", "WAITING", "OPTIONS")
    );
    for token in tokens {
        let expires = match token.expires.map(Timestamp::from_second) {
            None => "never".to_owned(),
            Some(Ok(at)) if at <= now => "expired".to_owned(),
            Some(Ok(at)) => at.to_string(),
            Some(Err(_)) => "unknown".to_owned(),
        };
        let role = match token.role {
            TokenRole::Agent => "agent",
            TokenRole::Server => "server",
        };
        let uses = match (token.uses, token.options.max_uses) {
            (Some(uses), Some(most)) => format!("{uses}/{most}"),
            (Some(uses), None) => uses.to_string(),
            (None, _) => "-".to_owned(),
        };
        let waiting = if token.options.may_wait() { token.waiting.to_string() } else { "-".to_owned() };
        let line = format!(
            "{:<12} {role:<8} {expires:<22} {}{}",
            token.id,
            more(&uses, &waiting, &option_list(&token.options)),
            token.description
        );
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

/// A token's flags and labels as one column.
fn option_list(options: &TokenOptions) -> String {
    let flags = [
        (options.approval, "require-approval"),
        (options.node_id, "with-node-id"),
        (options.site_at_approval, "site-at-approval"),
    ];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name.to_owned());
    let flags = flags.chain(options.site_from_name.iter().map(|pattern| format!("site-from-name={pattern}")));
    let all: Vec<String> =
        flags.chain(options.labels.iter().map(|(key, value)| format!("{key}={value}"))).collect();
    if all.is_empty() { "-".to_owned() } else { all.join(",") }
}

pub(super) fn member(args: MemberArgs) -> Result<ExitCode, CommandError> {
    let access = Access::change_if(!matches!(args.command, MemberCommand::List));
    let (client, _) = server_client(access, args.data.data_dir, "members")?;
    let text = match args.command {
        MemberCommand::List => members(&block_on(client.members())?),
        MemberCommand::Remove { member } => {
            let removed = block_on(client.remove_member(&member))?;
            format!("{} is removed; it cannot rejoin with the same key\n", removed.name)
        }
        MemberCommand::Promote { member } => {
            let voter = block_on(client.promote_member(&member))?;
            format!("{} is now a voter\n", voter.name)
        }
    };
    super::print(&text);
    Ok(ExitCode::SUCCESS)
}

pub(super) fn node(args: NodeAdminArgs) -> Result<ExitCode, CommandError> {
    let access = Access::change_if(!matches!(args.command, NodeCommand::Pending));
    let (client, data_dir) = server_client(access, args.data.data_dir, "other machines")?;
    match args.command {
        NodeCommand::Pending => super::print(&pending(&block_on(client.join_requests())?)),
        NodeCommand::Approve { all: true, site, .. } => {
            let waiting =
                block_on(client.join_requests())?.into_iter().filter(|request| request.decision.is_none());
            let keys: Vec<String> = waiting.map(|request| request.key.to_string()).collect();
            if keys.is_empty() {
                super::print("no machine waits for approval\n");
            }
            decide(&client, &keys, Decision::Approved, site.as_deref())?;
        }
        NodeCommand::Approve { machines, site, .. } => {
            decide(&client, &machines, Decision::Approved, site.as_deref())?
        }
        NodeCommand::Deny { machines } => decide(&client, &machines, Decision::Denied, None)?,
        NodeCommand::Replace { old, new } => super::node_replace::run(&client, data_dir, &old, &new)?,
        NodeCommand::Remove { node } => {
            let removed = block_on(client.remove_node(&node))?;
            super::print(&format!(
                "{} is removed; it cannot rejoin with the same key ('kubectl delete node {}' deletes its pods, too)\n",
                removed.name, removed.name
            ));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn decide(
    client: &AdminClient,
    machines: &[String],
    decision: Decision,
    site: Option<&str>,
) -> Result<(), CommandError> {
    for machine in machines {
        let decided = match site {
            Some(site) => block_on(client.approve_at_site(machine, site))?,
            None => block_on(client.decide(machine, decision))?,
        };
        super::print(&format!(
            "{} (key {}) is {}\n",
            decided.name,
            decided.short_key(),
            request_state(&decided)
        ));
    }
    Ok(())
}

fn request_state(request: &JoinRequest) -> String {
    let state = match request.decision {
        None => "waiting",
        Some(Decision::Approved) => "approved",
        Some(Decision::Denied) => "denied",
    };
    request.site.as_ref().map_or_else(|| state.to_owned(), |site| format!("{state} (site {site})"))
}

fn pending(requests: &[JoinRequest]) -> String {
    let mut text =
        format!("{:<28} {:<18} {:<18} {:<8} {:<22} STATE\n", "NAME", "KEY", "ADDRESS", "TOKEN", "SINCE");
    for request in requests {
        let address = request.address.map_or_else(|| "-".to_owned(), |address| address.to_string());
        let since = Timestamp::from_second(request.since).unwrap_or_default().to_string();
        let _ = writeln!(
            text,
            "{:<28} {:<18} {address:<18} {:<8} {since:<22} {}",
            request.name,
            request.short_key(),
            request.token,
            request_state(request)
        );
    }
    text
}

fn members(members: &[MemberState]) -> String {
    let mut text = format!(
        "{:<18} {:<24} {:<15} {:<10} {:<8} {:<12} {}\n",
        "ID", "NAME", "ROLE", "REACHABLE", "LAG", "LEVEL", "ADDRESS"
    );
    for state in members {
        let role = match (state.voter, state.leader) {
            (_, true) => "voter, leader",
            (true, false) => "voter",
            (false, false) => "learner",
        };
        let reachable = match state.reachable {
            Some(true) => "yes",
            Some(false) => "no",
            None => "-",
        };
        let lag = state.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string());
        let id = sampan_join::format_member_id(state.member.id);
        let addresses = state.member.addresses.join(",");
        let _ = writeln!(
            text,
            "{id:<18} {:<24} {role:<15} {reachable:<10} {lag:<8} {:<12} {addresses}",
            state.member.name,
            supported_level(state)
        );
    }
    text.push_str(&quorum(members));
    text.push_str(&group_level(members));
    text
}

/// The advice for the user if there is no leader, or if too few servers respond to it.
fn quorum(members: &[MemberState]) -> String {
    let voters = members.iter().filter(|state| state.voter);
    let (all, there) = (voters.clone().count(), voters.filter(|state| state.reachable == Some(true)).count());
    let needed = all / 2 + 1;
    let leads = members.iter().any(|state| state.leader);
    if leads && (there >= needed || members.iter().all(|state| state.reachable.is_none())) {
        return String::new();
    }
    let advice = if there >= needed {
        "Enough of them respond, so they are electing a leader, or this server alone cannot reach it."
    } else if members.iter().any(|state| state.reachable == Some(false)) {
        "Start the others, or, if they are lost permanently, continue from one with 'sampan server --force-new-cluster'."
    } else {
        "Start the others, or repeat this command in a few seconds."
    };
    format!(
        "Nothing can be written: of {all} servers with a vote {needed} must run and reach each other. {advice}\n"
    )
}

/// The newest level that a member supports.
fn supported_level(state: &MemberState) -> String {
    match (state.level, state.group_level) {
        (Some(level), Some(group)) if level < group => format!("{level}, too old"),
        (Some(level), _) => level.to_string(),
        (None, _) => "-".to_owned(),
    }
}

/// The level of the cluster, and why it is not higher.
fn group_level(members: &[MemberState]) -> String {
    let Some(group) = members.iter().find_map(|state| state.group_level) else { return String::new() };
    let at = format!("The cluster is at level {}", Level::of_number(group));
    match members.iter().filter_map(|state| state.level).max() {
        Some(newest) if newest > group => {
            let newest = Level::of_number(newest);
            format!("{at}; it changes to level {newest} once every server supports that.\n")
        }
        _ => format!("{at}.\n"),
    }
}

pub(super) fn certificate(args: CertificateArgs) -> Result<ExitCode, CommandError> {
    let access = Access::change_if(matches!(
        args.command,
        CertificateCommand::RotateCa | CertificateCommand::Revoke(_)
    ));
    let (client, data_dir) = selected_client(access, args.data.data_dir)?;
    if access == Access::Change {
        target::announce(&data_dir);
    }
    let status = match args.command {
        CertificateCommand::List => return super::certificates::list(&data_dir),
        CertificateCommand::Revoke(args) => return super::certificates::revoke(&data_dir, args),
        CertificateCommand::RotateCa => block_on(client.rotate_authorities())?,
        CertificateCommand::Status => block_on(client.authorities())?,
    };
    super::print(&rotation(&status));
    Ok(ExitCode::SUCCESS)
}

fn rotation(status: &RotationStatus) -> String {
    let mut text = format!("generation {}: {}\n", status.generation, status.phase);
    for (fingerprint, what) in &status.server_authorities {
        let _ = writeln!(text, "{fingerprint}  {what}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_without_options_have_four_columns() {
        let text = tokens(&[], Timestamp::UNIX_EPOCH);
        assert_eq!(Vec::from_iter(text.split_whitespace()), ["ID", "ROLE", "EXPIRES", "DESCRIPTION"]);
    }

    #[test]
    fn members_are_listed_with_the_levels_that_they_support() {
        let state = |name: &str, level, group_level| MemberState {
            member: sampan_join::Member {
                id: 1,
                name: name.to_owned(),
                addresses: vec!["h:1".to_owned()],
                key: sampan_join::KeyId([1; 32]),
            },
            voter: true,
            leader: true,
            reachable: None,
            lag: None,
            level,
            group_level,
        };
        let text =
            members(&[state("a", Some(2), Some(1)), state("b", None, Some(1)), state("c", Some(1), Some(1))]);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].contains(" 2 ") && lines[2].ends_with("-            h:1"), "{text}");
        assert_eq!(
            lines[4],
            "The cluster is at level 1 (0.2); it changes to level 2 (0.3) once every server supports that."
        );
        let text = members(&[state("a", Some(2), Some(2)), state("b", Some(1), Some(2))]);
        assert!(
            text.contains(" 1, too old ") && text.ends_with("The cluster is at level 2 (0.3).\n"),
            "{text}"
        );
        // A server of a version without levels does not report them.
        assert_eq!(members(&[state("a", None, None)]).lines().count(), 2);
        let state = |leader, reachable| MemberState { leader, reachable, ..state("a", None, None) };
        for (all, said) in [
            ([state(true, Some(true)), state(false, Some(true)), state(false, Some(false))], false),
            ([state(true, Some(true)), state(false, Some(false)), state(false, Some(false))], true),
            ([state(false, None), state(false, None), state(false, None)], true),
        ] {
            assert_eq!(members(&all).contains("of 3 servers with a vote 2 must run"), said, "{all:?}");
        }
    }
}
