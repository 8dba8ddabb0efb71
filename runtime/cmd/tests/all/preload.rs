//! Libraries in C that a node loads before its C library, to give it another clock or another kernel.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Compiles `NAME.c` of this directory into `directory`; returns the value for `LD_PRELOAD`.
pub(crate) fn library(directory: &Path, name: &str) -> PathBuf {
    let source = format!("{}/tests/all/{name}.c", env!("CARGO_MANIFEST_DIR"));
    let library = directory.join(format!("{name}.so"));
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).output();
    let compiled = compiled.expect("a C compiler, which links this test, too");
    assert!(compiled.status.success(), "{compiled:?}");
    library
}
