//! Programs that change directories: `mkdir`, `rmdir`, `rm`, `touch`, `ln`, `mktemp`, `truncate`.

use std::io;

use crate::options::{Known, letters};
use crate::path;
use crate::process::{Failure, Outcome, Process, about, describe};
use crate::sys::{self, How, Kind};
use crate::tools::{modes, time};

fn some(operands: &[String]) -> Result<(), Failure> {
    if operands.is_empty() { Err(Failure::new("missing operand")) } else { Ok(()) }
}

/// Creates a directory and its parents.
pub fn make_all(full: &str) -> io::Result<()> {
    match sys::make_directory(full) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && full != "/" => {
            make_all(path::parent(full))?;
            sys::make_directory(full)
        }
        Err(error) => match sys::stat(full, true) {
            Ok(found) if found.kind == Kind::Directory => Ok(()),
            _ => Err(error),
        },
        Ok(()) => Ok(()),
    }
}

pub async fn mkdir(process: &mut Process) -> Outcome {
    let known =
        Known { letters: "pvm:", long: &[("parents", 'p'), ("mode", 'm')], first_operand_ends: false };
    let given = known.read(&process.arguments)?;
    some(&given.operands)?;
    let mode = given.value('m').map(|text| {
        modes::permissions(text, 0o777, true).ok_or_else(|| Failure::new(format!("invalid mode '{text}'")))
    });
    let mode = mode.transpose()?;
    for name in &given.operands {
        let full = process.path(name);
        let mode = mode.filter(|_| sys::stat(&full, true).is_err());
        let made = if given.has('p') { make_all(&full) } else { sys::make_directory(&full) };
        let made = made.and_then(|()| mode.map_or(Ok(()), |mode| sys::set_mode(&full, mode)));
        if let Err(error) = made {
            process.complain(format!("can't create directory '{name}': {}", describe(&error))).await;
        }
    }
    Ok(process.code())
}

pub async fn rmdir(process: &mut Process) -> Outcome {
    let given = letters(&process.arguments, "pv")?;
    some(&given.operands)?;
    for name in &given.operands {
        let mut next = Some(name.as_str());
        while let Some(name) = next {
            if let Err(error) = sys::remove_directory(&process.path(name)) {
                process.complain(format!("'{name}': {}", describe(&error))).await;
                break;
            }
            next = Some(path::parent(name)).filter(|above| given.has('p') && *above != "." && *above != "/");
        }
    }
    Ok(process.code())
}

/// Removes a file, or a directory with its content.
pub fn remove_all(full: &str) -> io::Result<()> {
    if sys::stat(full, false)?.kind != Kind::Directory {
        return sys::remove_file(full);
    }
    for name in sys::list(full)? {
        remove_all(&path::below(full, &name))?;
    }
    sys::remove_directory(full)
}

pub async fn rm(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "rRfidv",
        long: &[("recursive", 'r'), ("force", 'f'), ("verbose", 'v')],
        first_operand_ends: false,
    };
    let given = known.read(&process.arguments)?;
    if !given.has('f') {
        some(&given.operands)?;
    }
    for name in &given.operands {
        let full = process.path(name);
        if full == "/" || matches!(path::base_name(name), "." | "..") {
            process.complain(format!("refusing to remove '{name}'")).await;
            continue;
        }
        let removed = match sys::stat(&full, false) {
            Ok(found) if found.kind != Kind::Directory => sys::remove_file(&full),
            Ok(_) if given.has('r') || given.has('R') => remove_all(&full),
            Ok(_) if given.has('d') => sys::remove_directory(&full),
            Ok(_) => Err(io::ErrorKind::IsADirectory.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound && given.has('f') => continue,
            Err(error) => Err(error),
        };
        match removed {
            Ok(()) if given.has('v') => process.out.line(format!("removed '{name}'")),
            Ok(()) => {}
            Err(error) => process.complain(format!("can't remove '{name}': {}", describe(&error))).await,
        }
    }
    Ok(process.code())
}

pub async fn touch(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "cmahd:r:t:",
        long: &[("no-create", 'c'), ("date", 'd'), ("reference", 'r')],
        first_operand_ends: false,
    };
    let given = known.read(&process.arguments)?;
    some(&given.operands)?;
    let time = match (given.value('d'), given.value('r')) {
        (Some(text), _) => time::parse(text).ok_or_else(|| Failure::new(format!("invalid date '{text}'")))?,
        (_, Some(path)) => process.stat(path).map_err(about(path))?.modified,
        _ => sys::now(),
    };
    for name in &given.operands {
        let full = process.path(name);
        let there = sys::stat(&full, true).is_ok();
        if !there && given.has('c') {
            continue;
        }
        let made = if there { Ok(()) } else { sys::File::open(&full, How::Update).map(drop) };
        if let Err(error) = made.and_then(|()| sys::set_modified(&full, time)) {
            process.complain(format!("{name}: {}", describe(&error))).await;
        }
    }
    Ok(process.code())
}

pub async fn ln(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "sfnTvr",
        long: &[("symbolic", 's'), ("force", 'f'), ("no-dereference", 'n')],
        first_operand_ends: false,
    };
    let given = known.read(&process.arguments)?;
    let (targets, place) = match given.operands.as_slice() {
        [] => return Err(Failure::new("missing operand")),
        [target] => (std::slice::from_ref(target), "."),
        [targets @ .., place] => (targets, place.as_str()),
    };
    let follows = !given.has('n') && !given.has('T');
    let into = sys::stat(&process.path(place), follows).is_ok_and(|found| found.kind == Kind::Directory);
    for target in targets {
        let name = if into { path::below(place, path::base_name(target)) } else { place.to_owned() };
        let full = process.path(&name);
        if given.has('f') && sys::stat(&full, false).is_ok() {
            sys::remove_file(&full).map_err(about(&name))?;
        }
        let made = if given.has('s') {
            sys::symlink(&relative(target, &full), &full)
        } else {
            sys::link(&process.path(target), &full)
        };
        if let Err(error) = made {
            process.complain(format!("{name}: {}", describe(&error))).await;
        }
    }
    Ok(process.code())
}

/// An absolute link target relative to the link: in a container an absolute one would point to the host's root.
fn relative(target: &str, link: &str) -> String {
    if !cfg!(target_os = "wasi") || !target.starts_with('/') {
        return target.to_owned();
    }
    let up = path::parent(link).split('/').filter(|part| !part.is_empty()).count();
    format!("{}{}", "../".repeat(up), target.trim_start_matches('/'))
}

pub async fn mktemp(process: &mut Process) -> Outcome {
    let known =
        Known { letters: "dqup:t", long: &[("directory", 'd'), ("tmpdir", 'p')], first_operand_ends: false };
    let given = known.read(&process.arguments)?;
    let directory = given.value('p').or(process.variable("TMPDIR")).unwrap_or("/tmp").to_owned();
    let template = match given.operands.first() {
        Some(template) if given.has('p') || given.has('t') => path::below(&directory, template),
        Some(template) => template.clone(),
        None => path::below(&directory, "tmp.XXXXXX"),
    };
    let name = template.trim_end_matches('X');
    let count = template.len() - name.len();
    if count < 3 {
        return Err(Failure::new(format!("too few X's in template '{template}'")));
    }
    let above = process.path(path::parent(&template));
    if sys::stat(&above, true).is_err() && path::join("/", &directory) == above {
        // Images of WebAssembly programs may have no /tmp.
        make_all(&above).map_err(about(&directory))?;
    }
    let letters = b"abcdefghijklmnopqrstuvwxyz0123456789";
    loop {
        let random = sys::random();
        let letter =
            |place: usize| char::from(letters[(random >> (5 * (place % 12))) as usize % letters.len()]);
        let path = format!("{name}{}", (0..count).map(letter).collect::<String>());
        let full = process.path(&path);
        let made = if given.has('d') {
            sys::make_directory(&full)
        } else {
            sys::File::open(&full, How::Create).map(drop)
        };
        match made {
            Ok(()) => {
                modes::inherit(&full, if given.has('d') { 0o700 } else { 0o600 });
                process.out.line(path);
                return Ok(0);
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(about(&template)(error)),
        }
    }
}

pub async fn truncate(process: &mut Process) -> Outcome {
    let known = Known { letters: "cs:", long: &[("size", 's')], first_operand_ends: false };
    let given = known.read(&process.arguments)?;
    let size = given.value('s').and_then(crate::text::size);
    let size = size.ok_or_else(|| Failure::new("you must specify -s SIZE"))?;
    for name in &given.operands {
        let resized = sys::File::open(&process.path(name), How::Update).and_then(|file| file.resize(size));
        resized.map_err(about(name))?;
    }
    Ok(0)
}
