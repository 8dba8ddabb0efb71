//! The account of a service that does not run as root.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use sampan_util::bounded;

use sampan_base::error::{CommandError, WithContext};
use sampan_config::installed::user_ids;

/// The comment of the accounts that `install` creates. Only these are removed again.
const COMMENT: &str = "Created by sampan install";

/// Refuses names that are not portable, or that would need quoting in a service definition.
pub(super) fn validate(name: &str) -> Result<(), CommandError> {
    let begins = |c: char| c.is_ascii_lowercase() || c == '_';
    if name.len() <= 31
        && name.starts_with(begins)
        && name.chars().all(|c| begins(c) || c.is_ascii_digit() || c == '-')
    {
        return Ok(());
    }
    Err(CommandError::new(format!(
        "--user {name:?}: must be up to 31 of a-z, 0-9, _ and -, beginning with a letter"
    )))
}

/// Makes the user `name` of the root file system `root` the owner of a file or of `folder`; creates the user if it is missing.
pub(super) fn chown_to(root: &Path, name: &str, folder: &Path) -> Result<(), CommandError> {
    let cannot = || format!("failed to change the owner of {} to {name}", folder.display());
    let known = user_ids(root, name);
    let is_own = known.map(|(user, _)| user) == Some(folder.metadata().with_context(cannot)?.uid());
    if !is_own && folder.is_dir() && folder.read_dir().with_context(cannot)?.next().is_some() {
        return Err(
            "the directory contains another user's data; create the user and change their owner with 'chown -R' first",
        )
        .with_context(cannot);
    }
    let (user, group) = match known {
        Some(ids) => ids,
        None => create(root, name)?,
    };
    std::os::unix::fs::chown(folder, Some(user), Some(group)).with_context(cannot)
}

fn create(root: &Path, name: &str) -> Result<(u32, u32), CommandError> {
    let cannot = || format!("useradd cannot create the user {name}; create it yourself");
    let output = Command::new("useradd")
        .args(["--system", "--user-group", "--no-create-home", "--shell", "/bin/false"])
        .args(["--comment", COMMENT, "--prefix"])
        .arg(root)
        .arg(name)
        .output()
        .with_context(cannot)?;
    user_ids(root, name)
        .ok_or_else(|| String::from_utf8_lossy(&output.stderr).trim().to_owned())
        .with_context(cannot)
}

/// Removes the users that [`chown_to`] has created in the root file system `root`, with their groups.
pub(super) fn remove_created(root: &Path) -> Result<(), CommandError> {
    let accounts = bounded::read_small_string(root.join("etc/passwd")).unwrap_or_default();
    for name in created(&accounts) {
        let cannot = || format!("userdel cannot remove the user {name}; remove it yourself");
        let output =
            Command::new("userdel").arg("--prefix").arg(root).arg(name).output().with_context(cannot)?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()).with_context(cannot);
        }
    }
    Ok(())
}

fn created(accounts: &str) -> impl Iterator<Item = &str> {
    accounts
        .lines()
        .filter(|line| line.split(':').nth(4) == Some(COMMENT))
        .filter_map(|line| line.split(':').next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_accounts_that_were_created_for_the_service_are_removed() {
        let accounts =
            format!("pi:x:1000:1000:Pi:/home/pi:/bin/sh\nedge:x:999:999:{COMMENT}:/home/edge:/bin/false\n");
        assert_eq!(created(&accounts).collect::<Vec<_>>(), ["edge"]);
    }
}
