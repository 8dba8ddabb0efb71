//! `cp` and `mv`.

use std::io;

use crate::options::{Given, Known};
use crate::path;
use crate::process::{Failure, Outcome, Process, describe};
use crate::sys::{self, File, How, Kind, Stat};
use crate::tools::change::remove_all;
use crate::tools::modes::{self, UNMASKED};

/// How many bytes are copied at a time.
const PIECE: usize = 256 << 10;

struct Copying {
    recursive: bool,
    /// Links are copied as links.
    links: bool,
    /// Links inside directories are followed too.
    dereference: bool,
    /// Times, modes and owners are kept.
    times: bool,
    force: bool,
}

/// The result of a copy; an error has the path that it is about.
type Copied = Result<(), (String, io::Error)>;

impl Copying {
    fn copy(&self, from: &str, to: &str, top: bool) -> Copied {
        let about = |path: &str| {
            let path = path.to_owned();
            move |error| (path, error)
        };
        let follow = !self.links && (top || self.dereference);
        let found = sys::stat(from, follow).map_err(about(from))?;
        match found.kind {
            Kind::Directory => {
                if !self.recursive {
                    return Err((from.to_owned(), io::Error::other("omitting directory")));
                }
                if to == from || to.strip_prefix(from).is_some_and(|rest| rest.starts_with('/')) {
                    return Err((from.to_owned(), io::Error::other("cannot copy a directory into itself")));
                }
                let there = sys::stat(to, true).is_ok_and(|found| found.kind == Kind::Directory);
                if !there {
                    sys::make_directory(to).map_err(about(to))?;
                    // It must be writable until it is filled.
                    modes::inherit(to, found.mode & UNMASKED | 0o700);
                }
                for name in sys::list(from).map_err(about(from))? {
                    self.copy(&path::below(from, &name), &path::below(to, &name), false)?;
                }
            }
            Kind::Link => {
                let target = sys::read_link(from).map_err(about(from))?;
                let _ = sys::remove_file(to);
                return sys::symlink(&target, to).map_err(about(to));
            }
            _ => self.copy_file(from, &found, to)?,
        }
        if self.times {
            sys::set_modified(to, found.modified).map_err(about(to))?;
            modes::inherit(to, found.mode);
            // Only root can give a file away.
            let _ = sys::set_owner(to, Some(found.owner), Some(found.group));
        }
        Ok(())
    }

    fn copy_file(&self, from: &str, found: &Stat, to: &str) -> Copied {
        let existing = sys::stat(to, true).ok();
        if existing.is_some_and(|existing| existing.identity == found.identity) {
            return Err((
                from.to_owned(),
                io::Error::other(format!("'{from}' and '{to}' are the same file")),
            ));
        }
        let source = File::open(from, How::Read).map_err(|error| (from.to_owned(), error))?;
        let mut target = File::open(to, How::Write);
        if target.is_err() && self.force && sys::remove_file(to).is_ok() {
            target = File::open(to, How::Write);
        }
        let target = target.map_err(|error| (to.to_owned(), error))?;
        if existing.is_none() {
            modes::inherit(to, found.mode & UNMASKED);
        }
        let mut position = 0;
        loop {
            let bytes = source.read(PIECE, position).map_err(|error| (from.to_owned(), error))?;
            if bytes.is_empty() {
                return Ok(());
            }
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                let count = target.write(rest, position).map_err(|error| (to.to_owned(), error))?;
                position += count as u64;
                rest = rest.get(count..).unwrap_or_default();
            }
        }
    }
}

/// Calls `act` for each source with its target path: within the last operand if that is a directory.
async fn each(process: &Process, given: &Given, act: impl Fn(&str, &str) -> Copied) -> Result<(), Failure> {
    let (sources, target) = match (given.operands.as_slice(), given.value('t')) {
        ([sources @ ..], Some(directory)) if !sources.is_empty() => (sources, directory),
        ([sources @ .., target], None) if !sources.is_empty() => (sources, target.as_str()),
        _ => return Err(Failure::new("missing file operand")),
    };
    let to = process.path(target);
    let into = sys::stat(&to, true).is_ok_and(|found| found.kind == Kind::Directory);
    if !into && (sources.len() > 1 || target.ends_with('/')) {
        return Err(Failure::new(format!("target '{target}' is not a directory")));
    }
    for source in sources {
        let from = process.path(source);
        // `DIRECTORY/.` means the directory's content.
        let below = into && !given.has('T') && path::base_name(source) != ".";
        let to = if below { path::below(&to, path::base_name(&from)) } else { to.clone() };
        if let Err((path, error)) = act(&from, &to) {
            process.complain(format!("{path}: {}", describe(&error))).await;
        }
    }
    Ok(())
}

pub async fn cp(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "rRafpdPLHTnivut:",
        long: &[
            ("recursive", 'r'),
            ("archive", 'a'),
            ("dereference", 'L'),
            ("force", 'f'),
            ("no-clobber", 'n'),
            ("target-directory", 't'),
        ],
        first_operand_ends: false,
    };
    let given = known.read(&process.arguments)?;
    let archive = given.has('a');
    let copying = Copying {
        recursive: archive || given.has('r') || given.has('R'),
        links: (archive || given.has('d') || given.has('P')) && !given.has('L'),
        dereference: given.has('L'),
        times: archive || given.has('p'),
        force: given.has('f'),
    };
    let keeps = given.has('n');
    let newer = given.has('u');
    let act = |from: &str, to: &str| {
        let there = sys::stat(to, true);
        let older = || Some(sys::stat(from, true).ok()?.modified <= there.as_ref().ok()?.modified);
        if keeps && there.is_ok() || newer && older().unwrap_or(false) {
            return Ok(());
        }
        copying.copy(from, to, true)
    };
    each(process, &given, act).await?;
    Ok(process.code())
}

pub async fn mv(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "finvTt:",
        long: &[("force", 'f'), ("no-clobber", 'n'), ("target-directory", 't')],
        first_operand_ends: false,
    };
    let given = known.read(&process.arguments)?;
    let copying = Copying { recursive: true, links: true, dereference: false, times: true, force: true };
    let keeps = given.has('n');
    let act = |from: &str, to: &str| {
        if keeps && sys::stat(to, false).is_ok() {
            return Ok(());
        }
        match sys::rename(from, to) {
            // Volumes are file systems of their own.
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                copying.copy(from, to, true)?;
                remove_all(from).map_err(|error| (from.to_owned(), error))
            }
            other => other.map_err(|error| (from.to_owned(), error)),
        }
    };
    each(process, &given, act).await?;
    Ok(process.code())
}
