//! Compresses the built-in modules: they are only read to be compiled, once for each node. A file begins with the
//! module's SHA-256 digest, so that a node need not unpack it to know it.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use sha2::{Digest as _, Sha256};

/// Zstandard's level: slow to write, quick to read.
const LEVEL: i32 = 19;

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    for name in
        ["forward", "hello", "hello-http", "js", "modbus", "mqtt", "opcua", "site", "sqlite", "toolbox"]
    {
        let source = format!("../../modules/dist/{name}.wasm");
        println!("cargo::rerun-if-changed={source}");
        let module = fs::read(source)?;
        fs::write(
            out.join(name),
            [&Sha256::digest(&module)[..], &zstd::bulk::compress(&module, LEVEL)?].concat(),
        )?;
    }
    Ok(())
}
