//! The compiled code of a new bundle: which modules get some, and the cache that keeps it for the next version.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use sampan_api::quantity::Quantity;
use sampan_base::error::{CommandError, WithContext};
use sampan_bundle::{COMPILED, CompiledCode};
use sampan_config::args::MakeArgs;
use sampan_dev::sources::Devices;
use sampan_images::single_flight::Stage;
use sampan_images::{Digest, ModuleBytes, ModuleSource, StoredImage};
use sampan_util::file::{AtomicFile, Durability, Mode};
use sampan_wasm::artifact::{Compiler, Processor, Target, compiles_beside_pods};

use super::Failure;

/// Code that no bundle has needed for so long is removed from the cache.
const CACHE_AGE: Duration = Duration::from_hours(30 * 24);

/// The machines that a bundle is for.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Targets {
    /// The processors that get the code of all modules.
    always: BTreeSet<Processor>,
    /// Those of the project's devices, which get the code that they cannot compile.
    of_devices: BTreeSet<Processor>,
    /// The devices' memory in bytes.
    pub(super) memory: Option<u64>,
    /// The platforms of Linux images.
    pub(super) platforms: Vec<String>,
}

impl Targets {
    pub(super) fn new(args: &MakeArgs, devices: Option<&Devices>) -> Result<Self, CommandError> {
        let always = args.compile_for.iter().copied().collect();
        let mut targets = Self { always, platforms: args.platform.clone(), ..Self::default() };
        let Some(devices) = devices else { return Ok(targets) };
        let invalid = || "invalid `devices` in sampan.yaml".to_owned();
        for name in &devices.processors {
            targets.of_devices.insert(name.parse().with_context(invalid)?);
        }
        let bytes =
            Quantity::parse(&devices.memory).ok().and_then(|memory| u64::try_from(memory.value()).ok());
        // A number without a unit would be bytes.
        let Some(bytes @ 0x10_0000..) = bytes else {
            return Err(CommandError::caused(invalid(), "`memory` must be a size such as 128Mi"));
        };
        targets.memory = Some(bytes);
        if targets.platforms.is_empty() {
            targets
                .platforms
                .extend(targets.of_devices.iter().map(|processor| platform(*processor).to_owned()));
        }
        Ok(targets)
    }

    fn processors_for(&self, module: &ModuleSource) -> Result<BTreeSet<Processor>, Failure> {
        let mut processors = self.always.clone();
        // A device's program has the code of the built-in images.
        if let Some(memory) = self.memory
            && !matches!(module.bytes, ModuleBytes::Embedded(_))
            && !compiles_beside_pods(&module.bytes.read()?, memory)
        {
            processors.extend(&self.of_devices);
        }
        Ok(processors)
    }
}

fn platform(processor: Processor) -> &'static str {
    match processor {
        Processor::X86_64 => "linux/amd64",
        Processor::Aarch64 => "linux/arm64",
        Processor::Armv7 => "linux/arm/v7",
    }
}

/// Adds the code of an image's modules to a bundle's directory, unless other images have brought it.
pub(super) async fn add(
    image: &StoredImage,
    targets: &Targets,
    directory: &Path,
    compiled: &mut Vec<CompiledCode>,
) -> Result<(), Failure> {
    for module in image.modules() {
        if compiled.iter().any(|code| code.module == module.digest) {
            continue;
        }
        for processor in targets.processors_for(module)? {
            for target in Target::variants(processor) {
                let engine = target.variant();
                let path = format!("{COMPILED}/{}.{engine}.cwasm.zst", module.digest.hex());
                fs::create_dir_all(directory.join(COMPILED))?;
                write_code(module, &target, &directory.join(&path)).await?;
                let processor = processor.to_string();
                compiled.push(CompiledCode {
                    module: module.digest,
                    processor,
                    engine,
                    path,
                    is_compressed: true,
                });
            }
        }
    }
    Ok(())
}

/// Writes a module's compressed code, from the cache if that has it.
async fn write_code(module: &ModuleSource, target: &Target, output: &Path) -> Result<(), Failure> {
    let entry = cache_entry(module, target);
    if entry.as_deref().is_some_and(|entry| take_from_cache(entry, output).is_ok()) {
        return Ok(());
    }
    let code = tempfile::NamedTempFile::new()?;
    Compiler::this_program().compile_for(module, target, code.path(), &Stage::default()).await?;
    sampan_bundle::compress(code.path(), output)?;
    if let Some(Err(error)) = entry.map(|entry| add_to_cache(output, &entry)) {
        super::print_notice(&format!("the compiled code is not kept for the next bundle: {error}"));
    }
    Ok(())
}

/// The place of a module's code in the user's cache. Another build of sampan may generate other code, so it has other entries.
fn cache_entry(module: &ModuleSource, target: &Target) -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CACHE_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
    let caches = named.or_else(|| Some(std::env::home_dir()?.join(".cache")))?;
    let program = fs::metadata(std::env::current_exe().ok()?).ok()?;
    let key = format!("{} {target:?} {} {:?}", module.digest, program.len(), program.modified().ok()?);
    Some(caches.join("sampan/code").join(Digest::of(key.as_bytes()).hex()))
}

/// The code is about to be signed, so it is read through once: a damaged entry fails its checksum.
fn take_from_cache(entry: &Path, output: &Path) -> io::Result<()> {
    fs::copy(entry, output)?;
    if io::copy(&mut sampan_bundle::decompress(File::open(output)?)?, &mut io::sink())? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    File::open(entry)?.set_modified(SystemTime::now())
}

fn add_to_cache(code: &Path, entry: &Path) -> io::Result<()> {
    let directory = sampan_util::file::parent(entry);
    sampan_util::file::make_private_dir(directory)?;
    for other in fs::read_dir(directory)? {
        let other = other?;
        if other.metadata()?.modified()?.elapsed().is_ok_and(|age| age > CACHE_AGE) {
            fs::remove_file(other.path())?;
        }
    }
    let new = AtomicFile::create_in(directory, entry, Mode::PRIVATE)?;
    io::copy(&mut File::open(code)?, &mut new.file())?;
    new.commit(Durability::Content)
}
