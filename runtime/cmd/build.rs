//! Finds the commit that `--version` prints.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]

use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

// These are dependencies only for their features; see Cargo.toml.
use {indexmap as _, semver as _, serde as _};

fn main() -> Result<(), Box<dyn Error>> {
    // Upgrades and scripts read the version as the first word.
    let (version, commit) = (env::var("CARGO_PKG_VERSION")?, commit());
    println!(
        "cargo::rustc-env=SAMPAN_VERSION_TEXT={version} (commit {})",
        commit.as_deref().unwrap_or("unknown")
    );
    Ok(())
}

/// The commit of the sources: as a packager names it, as `git archive` has recorded it, or that of the checkout.
fn commit() -> Option<String> {
    println!("cargo::rerun-if-env-changed=SAMPAN_COMMIT");
    let named = env::var("SAMPAN_COMMIT").ok().and_then(hash);
    named.or_else(|| read(Path::new("commit.txt")).and_then(hash)).or_else(|| head(Path::new("../..")))
}

fn hash(text: String) -> Option<String> {
    (text.len() >= 7 && text.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(text)
}

/// Reads a file, and has cargo watch it. A missing one is not watched, because cargo would take it for changed at each build.
fn read(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    println!("cargo::rerun-if-changed={}", path.display());
    Some(text.trim().to_owned())
}

/// The commit of a checkout, from git's files: the program git may not be installed.
fn head(root: &Path) -> Option<String> {
    let link = read(&root.join(".git"));
    let own = root.join(link.as_deref().and_then(|link| link.strip_prefix("gitdir: ")).unwrap_or(".git"));
    let common = own.join(read(&own.join("commondir")).unwrap_or_default());
    let head = read(&own.join("HEAD"))?;
    let Some(branch) = head.strip_prefix("ref: ") else { return hash(head) };
    if let Some(loose) = read(&common.join(branch)) {
        return hash(loose);
    }
    if read(&common.join("reftable/tables.list")).is_some() {
        let output = Command::new("git").args(["rev-parse", "HEAD"]).current_dir(root).output().ok()?;
        return hash(String::from_utf8(output.stdout).ok()?.trim().to_owned());
    }
    // The branch is packed, and the next commit creates its file.
    println!(
        "cargo::rerun-if-changed={}",
        common.join(branch).ancestors().find(|path| path.is_dir())?.display()
    );
    let packed = read(&common.join("packed-refs"))?;
    packed.lines().find_map(|line| hash(line.strip_suffix(branch)?.strip_suffix(' ')?.to_owned()))
}
