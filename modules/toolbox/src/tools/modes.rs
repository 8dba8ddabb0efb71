//! Modes and owners: `chmod`, `chown` and `chgrp`, and what other programs pass on to the files that they create.

use std::io;

use crate::options::Known;
use crate::path;
use crate::process::{Failure, Outcome, Process, describe};
use crate::sys::{self, Kind, Stat};

/// The permissions that the usual umask leaves.
pub const UNMASKED: u32 = 0o755;

/// Gives a new file the mode of the one that it copies or replaces. File systems without modes refuse that.
pub fn inherit(path: &str, mode: u32) {
    let _ = sys::set_mode(path, mode & 0o777);
}

/// Applies a mode such as `u+x,go-w` or `755` to other permissions.
pub fn permissions(text: &str, mut mode: u32, directory: bool) -> Option<u32> {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777);
    }
    for change in text.split(',') {
        let place = change.find(['+', '-', '='])?;
        let (who, how) = change.split_at(place);
        let mut mask = if who.is_empty() { 0o7000 | UNMASKED } else { 0 };
        for class in who.chars() {
            mask |= match class {
                'u' => 0o4700,
                'g' => 0o2070,
                'o' => 0o1007,
                'a' => 0o7777,
                _ => return None,
            };
        }
        let mut bits = 0;
        for letter in how.chars().skip(1) {
            bits |= match letter {
                'r' => 0o444,
                'w' => 0o222,
                'x' => 0o111,
                'X' if directory || mode & 0o111 != 0 => 0o111,
                'X' => 0,
                's' => 0o6000,
                't' => 0o1000,
                _ => return None,
            };
        }
        match how.chars().next()? {
            '+' => mode |= bits & mask,
            '-' => mode &= !(bits & mask),
            _ if who.is_empty() => mode = bits & mask,
            _ => mode = mode & !mask | bits & mask,
        }
    }
    Some(mode)
}

/// Changes the named files, and with `recursive` all below them but links. Complains of each that fails.
async fn change_each(
    process: &Process,
    names: &[String],
    recursive: bool,
    mut change: impl FnMut(&str, &Stat) -> io::Result<()>,
) {
    let mut pending: Vec<(String, bool)> = names.iter().rev().map(|name| (name.clone(), true)).collect();
    while let Some((name, is_named)) = pending.pop() {
        let full = process.path(&name);
        let changed = sys::stat(&full, is_named).and_then(|found| {
            if found.kind == Kind::Link {
                return Ok(());
            }
            let changed = change(&full, &found);
            if recursive && found.kind == Kind::Directory {
                pending.extend(sys::list(&full)?.iter().map(|below| (path::below(&name, below), false)));
            }
            changed
        });
        if let Err(error) = changed {
            process.complain(format!("{name}: {}", describe(&error))).await;
        }
    }
}

pub async fn chmod(process: &mut Process) -> Outcome {
    // `-x` removes a permission; it is no option.
    let is_option = |argument: &&String| matches!(argument.as_str(), "-R" | "-v" | "-f" | "--recursive");
    let recursive = process.arguments.iter().any(|argument| argument == "-R" || argument == "--recursive");
    let operands: Vec<String> =
        process.arguments.iter().filter(|argument| !is_option(argument)).cloned().collect();
    let Some((change, names)) = operands.split_first().filter(|(_, names)| !names.is_empty()) else {
        return Err(Failure::new("missing operand"));
    };
    let set = |full: &str, found: &Stat| {
        let mode = permissions(change, found.mode, found.kind == Kind::Directory);
        sys::set_mode(full, mode.ok_or_else(|| io::Error::other(format!("invalid mode '{change}'")))?)
    };
    change_each(process, names, recursive, set).await;
    Ok(process.code())
}

/// `chown` and `chgrp`.
pub async fn chown(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "RPcfhv",
        long: &[("recursive", 'R'), ("no-dereference", 'h')],
        first_operand_ends: false,
    };
    let given = known.read(&process.arguments)?;
    let Some((wanted, names)) = given.operands.split_first().filter(|(_, names)| !names.is_empty()) else {
        return Err(Failure::new("missing operand"));
    };
    let (owner, group) = if process.name == "chgrp" {
        ("", wanted.as_str())
    } else {
        wanted.split_once(':').unwrap_or((wanted, ""))
    };
    let owner = id_in(process, "/etc/passwd", owner).await?;
    let group = id_in(process, "/etc/group", group).await?;
    let mut has_owners = true;
    let set = |full: &str, _: &Stat| match sys::set_owner(full, owner, group) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            has_owners = false;
            Ok(())
        }
        set => set,
    };
    // Links keep the node's user, so `-h` leaves them alone.
    let is_link =
        |name: &&String| sys::stat(&process.path(name), false).is_ok_and(|found| found.kind == Kind::Link);
    let names: Vec<String> =
        names.iter().filter(|name| !(given.has('h') && is_link(name))).cloned().collect();
    change_each(process, &names, given.has('R'), set).await;
    if !has_owners {
        // The usual purpose is met: another container's user can write there.
        let note = format!(
            "{}: the node runs without root, so its files belong to each container's user\n",
            process.name
        );
        process.errors.write(note.as_bytes()).await?;
    }
    Ok(process.code())
}

/// The ID of a user or a group, by its number or its name in a file; `None` for the empty name.
async fn id_in(process: &Process, file: &str, name: &str) -> Result<Option<u32>, Failure> {
    if name.is_empty() {
        return Ok(None);
    }
    let table = process.text(file).await + "\nroot:x:0\nnobody:x:65534";
    let line = table.lines().find(|line| line.split(':').next() == Some(name));
    let number = line.and_then(|line| line.split(':').nth(2)).unwrap_or(name);
    number.parse().map(Some).map_err(|_| Failure::new(format!("unknown user or group '{name}'")))
}

#[cfg(test)]
mod tests {
    use super::permissions;

    #[test]
    fn permissions_are_changed() {
        for (text, mode, expected) in [
            ("755", 0, Some(0o755)),
            ("u+x", 0o644, Some(0o744)),
            ("+x", 0o644, Some(0o755)),
            ("go-r,u=rwx", 0o644, Some(0o700)),
            ("+w", 0o444, Some(0o644)),
            ("g+s,+t", 0o755, Some(0o3755)),
            ("a+X", 0o644, Some(0o644)),
            ("q+x", 0, None),
            ("99", 0, None),
        ] {
            assert_eq!(permissions(text, mode, false), expected, "{text}");
        }
    }
}
