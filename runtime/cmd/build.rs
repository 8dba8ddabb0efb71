//! Compresses the dashboard's script and style sheet, which most nodes never serve.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

/// Zstandard's level: slow to write, quick to read.
const LEVEL: i32 = 19;

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    for name in ["app.css", "app.js"] {
        let source = format!("../../ui/dist/{name}");
        println!("cargo::rerun-if-changed={source}");
        fs::write(out.join(format!("{name}.zst")), zstd::bulk::compress(&fs::read(source)?, LEVEL)?)?;
    }
    Ok(())
}
