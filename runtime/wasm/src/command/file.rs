//! Finds programs among a container's files: modules, and scripts that name their interpreter. Blocking.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use cap_primitives::fs::{OpenOptions, OpenOptionsExt as _};
use sampan_resources::{Budget, Consumer, Lease};
use sampan_util::bounded;

use super::base_name;
use crate::fs::Preopen;

/// The largest module that is read, in bytes.
const MAX_MODULE_SIZE: u64 = 256 << 20;
/// The first bytes of modules and components.
const MODULE: &[u8] = b"\0asm";
/// The longest first line of a script, in bytes.
const FIRST_LINE: usize = 256;

/// An executable file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Executable {
    /// A module.
    Module(Bytes),
    /// A script: its interpreter's command line, to which the script's path and arguments are added.
    Script(Vec<String>),
}

/// A module's bytes, which are in the node's budget until it is compiled.
struct LeasedModule(Vec<u8>, #[expect(dead_code, reason = "it counts the bytes until it is dropped")] Lease);

impl AsRef<[u8]> for LeasedModule {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

fn read_module(file: &File) -> io::Result<Bytes> {
    let size = file.metadata()?.len();
    if size > MAX_MODULE_SIZE {
        return Err(bounded::too_large(MAX_MODULE_SIZE));
    }
    let lease = Budget::default().try_acquire(Consumer::Files, size).map_err(io::Error::other)?;
    let mut bytes = vec![0; size as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Bytes::from_owner(LeasedModule(bytes, lease)))
}

/// Reads the program at a path of the container; `None`: there is no such file. Links out of a volume
/// are not followed.
///
/// # Errors
/// When the file is no program or cannot be read.
pub(crate) fn read(preopens: &[Preopen], working_dir: &str, path: &str) -> io::Result<Option<Executable>> {
    let Some((directory, below)) = locate(preopens, working_dir, path) else { return Ok(None) };
    let mut options = OpenOptions::new();
    // Opening a FIFO would otherwise block until it has a writer.
    options.read(true).custom_flags(libc::O_NONBLOCK);
    let file = match cap_primitives::fs::open(&directory.open()?, below.as_ref(), &options) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        opened => opened?,
    };
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "permission denied"));
    }
    let bytes = bounded::read_to_end((&file).take(FIRST_LINE as u64), FIRST_LINE as u64)?;
    if bytes.starts_with(MODULE) {
        return Ok(Some(Executable::Module(read_module(&file)?)));
    }
    match interpreter(&bytes) {
        Some(command) => Ok(Some(Executable::Script(command))),
        None => Err(io::Error::new(io::ErrorKind::InvalidData, "exec format error")),
    }
}

/// The volume that contains a path, and the path within it.
fn locate<'a>(preopens: &'a [Preopen], working_dir: &str, path: &str) -> Option<(&'a Preopen, String)> {
    let full = if path.starts_with('/') { path.to_owned() } else { format!("{working_dir}/{path}") };
    let mut parts: Vec<&str> = Vec::new();
    for part in full.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let full = format!("/{}", parts.join("/"));
    let below = |directory: &Preopen| match full.strip_prefix(&directory.guest) {
        Some(rest) if directory.guest == "/" || rest.is_empty() || rest.starts_with('/') => {
            Some(rest.trim_start_matches('/').to_owned())
        }
        _ => None,
    };
    let found = preopens.iter().filter_map(|directory| Some((directory, below(directory)?)));
    found.max_by_key(|(directory, _)| directory.guest.len()).filter(|(_, below)| !below.is_empty())
}

/// The interpreter after `#!` and at most one argument. For `env NAME` it is `NAME`.
fn interpreter(bytes: &[u8]) -> Option<Vec<String>> {
    let line = bytes.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let line = std::str::from_utf8(line).ok()?.trim();
    let (program, argument) = match line.split_once(char::is_whitespace) {
        Some((program, argument)) => (program, Some(argument.trim())),
        None => (line, None),
    };
    let words: Vec<String> = if base_name(program) == "env" {
        argument?.split_whitespace().filter(|word| *word != "-S").map(str::to_owned).collect()
    } else {
        std::iter::once(program).chain(argument).filter(|word| !word.is_empty()).map(str::to_owned).collect()
    };
    if words.is_empty() { None } else { Some(words) }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn preopen(guest: &str, host: &Path) -> Preopen {
        Preopen { host: host.to_owned(), guest: guest.to_owned(), read_only: true }
    }

    #[test]
    fn paths_are_found_in_the_innermost_volume() {
        let all = ["/", "/data", "/data/bin"].map(|guest| preopen(guest, Path::new("/")));
        for (working_dir, path, expected) in [
            ("/", "/data/bin/x", Some(("/data/bin", "x"))),
            ("/", "/data/binary", Some(("/data", "binary"))),
            ("/data", "./a/../x", Some(("/data", "x"))),
            ("/", "../../tmp/x", Some(("/", "tmp/x"))),
            ("/", "/data", None),
        ] {
            let found = locate(&all, working_dir, path);
            let found = found.as_ref().map(|(directory, below)| (directory.guest.as_str(), below.as_str()));
            assert_eq!(found, expected, "{path}");
        }
    }

    #[test]
    fn scripts_name_their_interpreter() {
        for (text, expected) in [
            ("#!/bin/sh\necho", Some(vec!["/bin/sh"])),
            ("#! /bin/sh -e \n", Some(vec!["/bin/sh", "-e"])),
            ("#!/usr/bin/env -S sh -x\n", Some(vec!["sh", "-x"])),
            ("#!\n", None),
            ("echo", None),
        ] {
            let expected = expected.map(|words| words.into_iter().map(str::to_owned).collect::<Vec<_>>());
            assert_eq!(interpreter(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn modules_and_scripts_are_read_and_nothing_outside_of_the_volume() {
        let node = tempfile::tempdir().unwrap();
        let volume = node.path().join("volume");
        std::fs::create_dir(&volume).unwrap();
        let module = [MODULE, &[7; 1000]].concat();
        std::fs::write(volume.join("module"), &module).unwrap();
        std::fs::write(volume.join("text"), "hello").unwrap();
        std::fs::write(node.path().join("secret"), &module).unwrap();
        std::os::unix::fs::symlink("module", volume.join("inside")).unwrap();
        std::os::unix::fs::symlink("../secret", volume.join("outside")).unwrap();
        let all = [preopen("/v", &volume)];
        let read = |path: &str| read(&all, "/", path);
        assert_eq!(read("/v/module").unwrap(), Some(Executable::Module(module.clone().into())));
        assert_eq!(read("/v/inside").unwrap(), Some(Executable::Module(module.into())));
        assert_eq!(read("/v/none").unwrap(), None);
        assert_eq!(read("/else").unwrap(), None);
        assert_eq!(read("/v/text").unwrap_err().to_string(), "exec format error");
        assert!(read("/v/outside").is_err());
    }
}
