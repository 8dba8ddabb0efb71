//! A `.wasm` file among the paths: it gets the objects that run it.

use std::io::Read as _;
use std::path::Path;

use sampan_images::{Digest, Flavor, ImageSource};
use sampan_manifests::Manifest;

use super::project::{Module, tagged};
use super::workload::{self, Workload, object_name};
use sampan_base::error::{CommandError, WithContext};

const MAGIC: [u8; 4] = *b"\0asm";
const MAX_BYTES: u64 = 1 << 30;

/// Whether a path is a module, by its name or by its first bytes.
pub(super) fn is_module(path: &Path) -> bool {
    if !path.is_file() {
        return false;
    }
    let mut head = [0; MAGIC.len()];
    let read = std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut head));
    path.extension().is_some_and(|extension| extension == "wasm") || (read.is_ok() && head == MAGIC)
}

/// The module's image, and the objects that run it.
pub(super) fn read(file: &Path) -> Result<(Module, Vec<Manifest>), CommandError> {
    let failed = || format!("{} cannot run", file.display());
    let bytes = sampan_util::bounded::read_file(file, MAX_BYTES).with_context(failed)?;
    let flavor = sampan_images::detect(&bytes).with_context(failed)?;
    let is_handler = match flavor {
        Flavor::HttpP2 | Flavor::HttpP3 => true,
        Flavor::CommandP2 | Flavor::CommandP3 | Flavor::CoreP1 => false,
        Flavor::Reactor => {
            let why = "it handles messages or cron events, whose source a manifest must name; see 'sampan new --template messages'";
            return Err(CommandError::caused(failed(), why));
        }
    };
    let name = object_name(&file.file_stem().unwrap_or_default().to_string_lossy());
    let image = tagged(&name, &Digest::of(&bytes).hex());
    let module =
        Module { image, name, source: ImageSource::new(file), used_as: super::ImageUse::WebAssembly };
    // Only a component can have stores and databases.
    let keeps_data = flavor != Flavor::CoreP1;
    let workload = Workload { keeps_running: is_handler, serves_http: is_handler, keeps_data };
    let manifests = workload::manifests(&module, workload, &[]);
    Ok((module, manifests))
}
