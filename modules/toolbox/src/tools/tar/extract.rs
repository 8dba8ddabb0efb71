//! Extracts archives. No name in an archive may lead out of the target directory, neither by `..` nor through a
//! link that the archive has created.

use std::collections::HashMap;
use std::io;

use super::excluded;
use super::header::{BLOCK, Header, records};
use crate::options::Given;
use crate::path;
use crate::process::{Failure, Outcome, Process, describe};
use crate::shell::pattern::Pattern;
use crate::stream::Stream;
use crate::sys::{self, File, How, Kind};
use crate::tools::change::{make_all, remove_all};
use crate::tools::list;
use crate::tools::time::{Date, format};

/// The largest size of names and link targets, in bytes.
const MAX_NAME_SIZE: u64 = 1 << 20;

pub async fn extract(process: &mut Process, given: &Given, input: Stream, lists: bool) -> Outcome {
    let directory = given.value('C').map_or(process.directory.clone(), |directory| process.path(directory));
    if !sys::stat(&directory, true).is_ok_and(|found| found.kind == Kind::Directory) {
        return Err(Failure::new(format!("can't change directory to '{directory}'")));
    }
    let wanted: Vec<Pattern> =
        given.operands.iter().map(|name| Pattern::new(name.trim_end_matches('/'))).collect();
    let excluded = excluded(given);
    let strip: usize = given.number('S')?.unwrap_or(0);
    let mut times = Vec::new();
    let mut checked = None;
    while let Some(mut header) = next(&input).await? {
        let name = header.name.trim_end_matches('/').to_owned();
        let matches = |pattern: &Pattern| {
            pattern.matches(&name)
                || name
                    .match_indices('/')
                    .any(|(end, _)| name.get(..end).is_some_and(|above| pattern.matches(above)))
        };
        let parts = name.splitn(strip + 1, '/').nth(strip);
        let chosen = (wanted.is_empty() || wanted.iter().any(matches)) && !excluded.iter().any(matches);
        let (Some(rest), true) = (parts, chosen) else {
            skip(&input, header.size).await?;
            continue;
        };
        if lists {
            process.out.line(if given.has('v') { describe_entry(&header) } else { header.name.clone() });
            process.out.spill().await?;
            skip(&input, header.size).await?;
            continue;
        }
        if given.has('v') {
            process.errors.write(format!("{}\n", header.name).as_bytes()).await?;
        }
        if given.has('O') {
            let output = process.out.stream().clone();
            if header.kind == b'0' {
                content(&input, header.size, &output).await?
            } else {
                skip(&input, header.size).await?
            }
            continue;
        }
        header.name = rest.to_owned();
        let size = header.size;
        match place(&directory, &header, given.has('k'), &mut checked) {
            Ok(Some(file)) => {
                content(&input, size, &Stream::file(file)).await.map_err(|error| match error {
                    Failure::Message(code, why) => Failure::Message(code, format!("{}: {why}", header.name)),
                    other => other,
                })?
            }
            Ok(None) => skip(&input, size).await?,
            Err(why) => {
                process.complain(format!("{}: {why}", header.name)).await;
                skip(&input, size).await?;
            }
        }
        if !given.has('m') && header.kind != b'2' {
            times.push((path::join(&directory, &header.name), header.time()));
        }
        if header.kind == b'0' {
            crate::tools::modes::inherit(&path::join(&directory, &header.name), header.mode);
        }
    }
    // Extracting files changes their directories' times, so those are set last.
    for (full, time) in times.into_iter().rev() {
        let _ = sys::set_modified(&full, time);
    }
    Ok(process.code())
}

/// The next file, with the data of the extended headers before it.
async fn next(input: &Stream) -> Result<Option<Header>, Failure> {
    let (mut name, mut target, mut size) = (None, None, None);
    loop {
        let block = input.read_exactly(BLOCK).await?;
        if block.is_empty() || block.iter().all(|byte| *byte == 0) {
            // The padding after the end is read too: otherwise the writing program would get a broken pipe.
            while !input.read().await?.is_empty() {}
            return Ok(None);
        }
        let mut header = Header::read(&block).ok_or_else(|| Failure::new("invalid tar header"))?;
        let extends = matches!(header.kind, b'L' | b'K' | b'x' | b'g');
        if !extends {
            header.name = name.unwrap_or(header.name);
            header.target = target.unwrap_or(header.target);
            header.size = size.unwrap_or(header.size);
            // Old archives mark directories only by a slash at the end of the name.
            header.kind = match header.kind {
                0 | b'0' | b'7' if header.name.ends_with('/') => b'5',
                0 | b'7' => b'0',
                kind => kind,
            };
            return Ok(Some(header));
        }
        if header.size > MAX_NAME_SIZE {
            return Err(Failure::new("a header of the archive is too long"));
        }
        let mut bytes = input.read_exactly((header.size as usize).next_multiple_of(BLOCK)).await?;
        bytes.truncate(header.size as usize);
        let text = || {
            String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
        };
        match header.kind {
            b'L' => name = Some(text()),
            b'K' => target = Some(text()),
            b'x' => {
                let mut found: HashMap<String, String> = records(&bytes).into_iter().collect();
                name = found.remove("path").or(name);
                target = found.remove("linkpath").or(target);
                size = found.remove("size").and_then(|size| size.parse().ok()).or(size);
            }
            _ => {}
        }
    }
}

async fn skip(input: &Stream, size: u64) -> Result<(), Failure> {
    content(input, size, &Stream::null()).await
}

/// Copies a file's content, and skips the padding of its last block.
async fn content(input: &Stream, size: u64, output: &Stream) -> Result<(), Failure> {
    let mut left = size;
    let padding = size.next_multiple_of(BLOCK as u64) - size;
    while left > 0 {
        let bytes = input.read_most(left.min(1 << 20) as usize).await?;
        if bytes.is_empty() {
            return Err(Failure::new("the archive ends too early"));
        }
        left -= bytes.len() as u64;
        output.write(&bytes).await?;
    }
    input.read_exactly(padding as usize).await?;
    Ok(())
}

/// A path within a directory; an error if it leads out of it.
fn inside(directory: &str, name: &str) -> Result<String, String> {
    let full = joined(directory, name)?;
    check_parents(directory, &full)?;
    Ok(full)
}

fn outside() -> String {
    "it would be written outside the target: refused".to_owned()
}

fn joined(directory: &str, name: &str) -> Result<String, String> {
    if name.split('/').any(|part| part == "..") {
        return Err(outside());
    }
    Ok(path::join(directory, name.trim_start_matches('/')))
}

/// Fails if a parent directory is a link that leads out.
fn check_parents(directory: &str, full: &str) -> Result<(), String> {
    let mut above = path::parent(full);
    while above.len() > directory.trim_end_matches('/').len() && above != "/" {
        if sys::stat(above, false).is_ok_and(|found| found.kind == Kind::Link) {
            let target = crate::tools::names::resolve(above)?;
            let root = crate::tools::names::resolve(directory)?;
            let within = target
                .strip_prefix(root.trim_end_matches('/'))
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
            if !within {
                return Err(outside());
            }
        }
        above = path::parent(above);
    }
    Ok(())
}

/// Creates the file of a header; returns it if its content follows. `checked` is the parent of the previous entry if that was a
/// new regular file, which cannot have changed the way there.
fn place(
    directory: &str,
    header: &Header,
    keeps: bool,
    checked: &mut Option<String>,
) -> Result<Option<File>, String> {
    let full = joined(directory, &header.name)?;
    let is_checked = checked.take().is_some_and(|parent| parent == path::parent(&full));
    if !is_checked {
        check_parents(directory, &full)?;
    }
    let text = |error: io::Error| describe(&error);
    let there = sys::stat(&full, false);
    if header.kind == b'5' {
        return make_all(&full).map(|()| None).map_err(text);
    }
    if let Ok(there) = &there {
        if keeps {
            return Err("File exists".to_owned());
        }
        // An existing link would redirect the content, so it is removed; a directory with files stays.
        let removed = match there.kind {
            Kind::Directory => sys::remove_directory(&full),
            Kind::Link => remove_all(&full),
            _ if header.kind != b'0' => remove_all(&full),
            _ => Ok(()),
        };
        removed.map_err(text)?;
    } else if !is_checked {
        make_all(path::parent(&full)).map_err(text)?;
    }
    if there.is_err() && header.kind == b'0' {
        *checked = Some(path::parent(&full).to_owned());
    }
    match header.kind {
        b'0' => File::open(&full, How::Write).map(Some).map_err(text),
        b'1' => {
            let target = inside(directory, &header.target)?;
            sys::link(&target, &full).map(|()| None).map_err(text)
        }
        b'2' => sys::symlink(&header.target, &full).map(|()| None).map_err(text),
        _ => Err("devices and pipes cannot be made here".to_owned()),
    }
}

fn describe_entry(header: &Header) -> String {
    let kind = match header.kind {
        b'5' => Kind::Directory,
        b'2' => Kind::Link,
        _ => Kind::File,
    };
    let found = sys::Stat {
        kind,
        size: header.size,
        links: 1,
        modified: header.time(),
        accessed: header.time(),
        mode: header.mode,
        identity: 0,
        owner: 0,
        group: 0,
        may_read: true,
        may_write: true,
    };
    let date = format("%F %R", &Date::at(header.time()));
    let target = if header.target.is_empty() { String::new() } else { format!(" -> {}", header.target) };
    format!("{} root/root {:>9} {date} {}{target}", list::mode(&found), header.size, header.name)
}
