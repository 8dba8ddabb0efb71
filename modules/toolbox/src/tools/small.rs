//! Trivial programs.

use std::io;

use crate::options::letters;
use crate::process::{Outcome, Process, describe};
use crate::sys::{self, How, Kind};

pub async fn succeed(_: &mut Process) -> Outcome {
    Ok(0)
}

pub async fn fail(_: &mut Process) -> Outcome {
    Ok(1)
}

/// WASI syncs single files only, so without a name this visits all files of the writable volumes.
pub async fn sync(process: &mut Process) -> Outcome {
    let given = letters(&process.arguments, "df")?;
    let mut pending = Vec::new();
    if given.operands.is_empty() || given.has('f') {
        // The root directory ends with its container.
        let mounts = sys::container::mounts().into_iter();
        let lasting = mounts.filter(|mount| !mount.read_only && !mount.in_memory && mount.path != "/");
        pending.extend(lasting.map(|mount| mount.path));
    }
    while let Some(path) = pending.pop() {
        match sync_entry(&path) {
            Ok(names) => pending.extend(names.iter().map(|name| format!("{path}/{name}"))),
            // Another program has removed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => process.complain(format!("{path}: {}", describe(&error))).await,
        }
    }
    for name in &given.operands {
        if let Err(error) = sys::File::open(&process.path(name), How::Read).and_then(|file| file.sync()) {
            process.complain(format!("{name}: {}", describe(&error))).await;
        }
    }
    Ok(process.code())
}

/// Syncs a file or a directory, and no link or device. Returns the names in a directory.
fn sync_entry(path: &str) -> io::Result<Vec<String>> {
    let kind = sys::stat(path, false)?.kind;
    if matches!(kind, Kind::File | Kind::Directory) {
        sys::File::open(path, How::Read)?.sync()?;
    }
    if kind == Kind::Directory { sys::list(path) } else { Ok(Vec::new()) }
}

pub async fn clear(process: &mut Process) -> Outcome {
    process.out.add("\x1b[H\x1b[J");
    Ok(0)
}

/// A module has one thread.
pub async fn nproc(process: &mut Process) -> Outcome {
    process.out.line("1");
    Ok(0)
}

pub async fn tty(process: &mut Process) -> Outcome {
    let terminal = sys::is_terminal(0);
    process.out.line(if terminal { "/dev/tty" } else { "not a tty" });
    Ok(i32::from(!terminal))
}
