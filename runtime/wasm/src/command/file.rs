//! Finds programs among a container's files: modules, and scripts that name their interpreter. Blocking.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use sampan_resources::{Budget, Consumer, Lease};
use sampan_util::bounded;

use super::base_name;
use crate::fs::{Tree, inside};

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

/// Reads the program at an absolute path of the container; `None`: there is no such file.
///
/// # Errors
/// When the file is no program or cannot be read.
pub(crate) fn read(tree: &Arc<Tree>, path: &Path) -> io::Result<Option<Executable>> {
    let Some(file) = inside::entry(&tree.open_root()?, path)? else { return Ok(None) };
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "permission denied"));
    }
    let bytes = bounded::read_to_end((&*file).take(FIRST_LINE as u64), FIRST_LINE as u64)?;
    if bytes.starts_with(MODULE) {
        return Ok(Some(Executable::Module(read_module(&file)?)));
    }
    match interpreter(&bytes) {
        Some(command) => Ok(Some(Executable::Script(command))),
        None => Err(io::Error::new(io::ErrorKind::InvalidData, "exec format error")),
    }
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
    use super::*;
    use crate::fs::Volumes;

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
        let tree = Arc::<Volumes>::default().tree_for_test(&volume);
        let read = |path: &str| read(&tree, path.as_ref());
        assert_eq!(read("/module").unwrap(), Some(Executable::Module(module.clone().into())));
        assert_eq!(read("/inside").unwrap(), Some(Executable::Module(module.into())));
        assert_eq!(read("/none").unwrap(), None);
        assert_eq!(read("/text").unwrap_err().to_string(), "exec format error");
        assert_eq!(read("/outside").unwrap(), None);
    }
}
