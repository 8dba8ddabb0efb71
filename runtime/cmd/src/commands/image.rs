//! `sampan image`: the images of this machine's node. It works without a running node and also in parallel to one,
//! which sees the changes immediately.

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use sampan_cri::{ImageInfo, ImageService as _, PullCredentials};
use sampan_images::{ENGINE, ImageSource, Library, LibraryError, VolumeLibrary};
use sampan_kubelet::paths::Paths;
use sampan_kubelet::volumes::image as mounted;
use sampan_wasm::ImageStore;
use sampan_wasm::artifact::{Compiler, built_in_modules};
use sampan_wasm::engine::Tier;

use crate::operations::image::{self, Importer, full_name, is_agent};
use crate::operations::linux_image as linux;
use crate::owner::{self, Input};
use sampan_base::data_dir;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::print_notice;
use sampan_config::args::{ImageArgs, ImageCommand};
use sampan_config::installed::InstalledService;
use sampan_config::registries::RegistriesFile;
use sampan_dev::clusters::select::Access;
use sampan_dev::clusters::target;
use sampan_dev::selected_dir;

pub(super) fn run(args: ImageArgs) -> Result<ExitCode, CommandError> {
    if let ImageCommand::Compile { into: Some(program) } = &args.command {
        super::print(&ship_built_in(program)?);
        return Ok(ExitCode::SUCCESS);
    }
    let access = Access::change_if(!matches!(args.command, ImageCommand::Ls));
    let data_dir = selected_dir::selected_or_default(access, args.data.data_dir)?;
    if let ImageCommand::Import { file, files, .. } = &args.command {
        let module = (file.as_os_str() != ENGINE).then_some(file);
        for path in module.into_iter().chain(files) {
            std::fs::metadata(path).with_context(|| format!("{} cannot be read", path.display()))?;
        }
    }
    // Only a command that stores images creates directories: it may do so before the cluster's first start.
    let has_no_library = matches!(data_dir.join("images").try_exists(), Ok(false));
    let text = match args.command {
        ImageCommand::Ls if has_no_library => {
            table(&Vec::from_iter(Library::built_in().map(|held| held.info)))
        }
        ImageCommand::Rm { .. } if has_no_library => {
            return Err(CommandError::new(format!("{} has no stored images", target::describe(&data_dir))));
        }
        mut command => {
            data_dir::prepare(&data_dir)?;
            // The owner of the data directory may not read this user's files.
            let logins = logins(&command);
            let _input = become_owner(&mut command, &data_dir)?;
            execute(command, &data_dir, &logins).with_context(|| target::describe(&data_dir))?
        }
    };
    super::print(&text);
    Ok(ExitCode::SUCCESS)
}

/// The credentials of `docker login` for each image that the command pulls.
fn logins(command: &ImageCommand) -> Vec<Vec<PullCredentials>> {
    let ImageCommand::Pull { names, .. } = command else { return Vec::new() };
    names.iter().map(|name| crate::bundle::access(name).credentials).collect()
}

/// Becomes the owner of the data directory, and points the command to where that user can read its input.
fn become_owner(command: &mut ImageCommand, data_dir: &Path) -> Result<Option<Input>, CommandError> {
    let path = match command {
        ImageCommand::Import { file, .. } => Some(file),
        ImageCommand::Pull { private_registry, .. } => {
            if private_registry.is_none() {
                let service = InstalledService::with_data_dir(data_dir);
                *private_registry = service.and_then(|service| service.path("private-registry"));
            }
            private_registry.as_mut()
        }
        ImageCommand::Compile { .. } | ImageCommand::Ls | ImageCommand::Rm { .. } => None,
    };
    let Some(path) = path else { return owner::become_owner(data_dir).map(|()| None) };
    let input = owner::become_owner_with(data_dir, path)?;
    input.path().clone_into(path);
    Ok(Some(input))
}

/// Returns the command's output.
fn execute(
    command: ImageCommand,
    data_dir: &Path,
    logins: &[Vec<PullCredentials>],
) -> Result<String, CommandError> {
    let path = data_dir.join("images");
    let unusable = || format!("the images in {} cannot be used", path.display());
    let library = Arc::new(Library::open(&path).with_context(unusable)?);
    let volumes = VolumeLibrary::open(library.clone()).with_context(unusable)?;
    let mut of_linux = Vec::new();
    if let ImageCommand::Rm { names } = &command {
        for name in names {
            match check_stored(&library, &volumes, name) {
                Err(_) if linux::has(data_dir, name)? => of_linux.push(name.clone()),
                stored => stored?,
            }
        }
    }
    if !matches!(command, ImageCommand::Ls) {
        target::announce(data_dir);
    }
    Ok(match command {
        ImageCommand::Import { name, file, volume: true, .. } => import_volume(&volumes, &name, &file)?,
        ImageCommand::Import { name, file, files, volume: false } => {
            let id = image::import(&importer(), &library, data_dir, &name, &ImageSource { file, files })?;
            format!("{} {}\n", full_name(&name), short(&id))
        }
        ImageCommand::Pull { names, private_registry } => {
            pull(&path, &names, logins, &RegistriesFile::new(private_registry, data_dir), is_agent(data_dir))?
        }
        ImageCommand::Compile { .. } => compile_built_in(&path)?,
        ImageCommand::Ls => {
            let runs = library.list().with_context(cannot_read)?.into_iter().map(|held| held.info);
            let stored = runs.chain(volumes.list().with_context(cannot_read)?);
            table(&stored.chain(linux::list(data_dir)?).collect::<Vec<_>>())
        }
        ImageCommand::Rm { mut names } => {
            names.retain(|name| !of_linux.contains(name));
            let removed = remove(&library, (&volumes, &Paths::new(&data_dir.join("kubelet"))), &names)?;
            removed + &linux::remove(data_dir, &of_linux)?
        }
    })
}

fn check_stored(library: &Library, volumes: &VolumeLibrary, name: &str) -> Result<(), CommandError> {
    let failed = |error: LibraryError| CommandError::new(sampan_util::error::chain(&error));
    let is_stored =
        library.find(name).map_err(failed)?.is_some() || volumes.find(name).map_err(failed)?.is_some();
    if is_stored { Ok(()) } else { Err(no_image(name)) }
}

fn no_image(name: &str) -> CommandError {
    CommandError::new(format!("no image {name:?}; 'sampan image ls' lists them"))
}

fn cannot_read() -> String {
    "the images cannot be read".to_owned()
}

/// The user at the terminal.
fn importer() -> Importer<'static> {
    Importer {
        compiler: Compiler::this_program(),
        interfaces: Default::default(),
        notice: &print_notice,
        has_terminal: std::io::stderr().is_terminal(),
    }
}

/// The image store with this program as its compiler.
pub(super) fn store(images: &Path) -> Result<ImageStore, CommandError> {
    image::store(images, Compiler::this_program())
}

fn import_volume(volumes: &VolumeLibrary, name: &str, file: &Path) -> Result<String, CommandError> {
    let info =
        volumes.import(name, file).map_err(|error| CommandError::new(sampan_util::error::chain(&error)))?;
    Ok(format!("{} {}\n", full_name(name), short(&info.id)))
}

fn pull(
    images: &Path,
    names: &[String],
    logins: &[Vec<PullCredentials>],
    registries: &RegistriesFile,
    is_agent: bool,
) -> Result<String, CommandError> {
    let store = store(images)?.with_registry(registries.client());
    let mut text = String::new();
    sampan_base::runtime::current_thread()?.block_on(async {
        for (name, logins) in names.iter().zip(logins) {
            let info = image::with_progress(&importer(), &store, name, name, store.pull(name, logins)).await;
            let info = info.map_err(|error| CommandError::new(error.to_string()))?;
            let compiled = image::compile(&importer(), &store, name, &info.id, is_agent).await;
            compiled.map_err(|error| CommandError::new(error.to_string()))?;
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{} {}", full_name(name), short(&info.id));
        }
        Ok(text)
    })
}

/// Compiles the built-in modules into a node's cache. One that fails does not keep the others from it.
fn compile_built_in(images: &Path) -> Result<String, CommandError> {
    let store = store(images)?;
    let runtime = sampan_base::runtime::current_thread()?;
    let mut failures = Vec::new();
    for module in built_in_modules() {
        let image = Library::built_in().find(|image| image.module.digest == module.digest);
        let name = image.and_then(|image| image.info.names.into_iter().next());
        // SQLite is the one module without an image.
        let name = name.as_deref().unwrap_or("SQLite");
        match runtime.block_on(store.compile_built_in(&module)) {
            Ok(Tier::Optimised) => print_notice(&format!("{name} is compiled")),
            Ok(Tier::Baseline) => {
                print_notice(&format!("{name} is compiled, but not optimised for lack of memory"))
            }
            Err(error) => failures.push(format!("{name}: {}", sampan_util::error::chain(&error))),
        }
    }
    if !failures.is_empty() {
        return Err(CommandError::new(format!("failed to compile {}", failures.join("; "))));
    }
    Ok("The built-in images are compiled.\n".to_owned())
}

/// Appends the code of the built-in modules to a program.
fn ship_built_in(program: &Path) -> Result<String, CommandError> {
    let modules = Vec::from_iter(built_in_modules());
    let compiler = Compiler::this_program();
    let shipped = sampan_base::runtime::current_thread()?.block_on(compiler.ship(&modules, program));
    let processor = shipped.with_context(|| format!("failed to append code to {}", program.display()))?;
    Ok(format!("{} has the code of {} modules for {processor}\n", program.display(), modules.len()))
}

/// Removes images; images for volumes only if no pod mounts them.
fn remove(
    library: &Library,
    (volumes, paths): (&VolumeLibrary, &Paths),
    names: &[String],
) -> Result<String, CommandError> {
    let failed = |error: LibraryError| CommandError::new(sampan_util::error::chain(&error));
    let mut text = String::new();
    for name in names {
        let mut removed = library.remove(name).map_err(failed)?;
        if let Some(volume) = volumes.find(name).map_err(failed)? {
            if mounted::in_use(paths).contains(volume.id.trim_start_matches("sha256:")) {
                return Err(CommandError::new(format!("a pod of this node mounts {name:?} as a volume")));
            }
            removed |= volumes.remove(&volume.id).map_err(failed)?;
        }
        if !removed {
            return Err(no_image(name));
        }
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{name}");
    }
    Ok(text)
}

fn table(images: &[ImageInfo]) -> String {
    let mut rows = vec![["IMAGE".to_owned(), "ID".to_owned(), "SIZE".to_owned()]];
    for image in images {
        let mark = match image.handler.as_str() {
            "volume" => "   (for volumes)",
            "oci" => "   (Linux)",
            _ => "",
        };
        for name in &image.names {
            rows.push([name.clone(), short(&image.id), format!("{}{mark}", size(image.size_bytes))]);
        }
    }
    let width =
        |column: usize| rows.iter().filter_map(|row| row.get(column)).map(String::len).max().unwrap_or(0);
    let (first, second) = (width(0), width(1));
    rows.iter().map(|[name, id, size]| format!("{name:first$}   {id:second$}   {size}\n")).collect()
}

/// The first twelve digits of an ID.
fn short(id: &str) -> String {
    id.trim_start_matches("sha256:").chars().take(12).collect()
}

pub(super) fn size(bytes: u64) -> String {
    match bytes {
        0..=999 => format!("{bytes} B"),
        1_000..=999_999 => format!("{:.1} kB", bytes as f64 / 1e3),
        _ => format!("{:.1} MB", bytes as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_ids_are_short() {
        assert_eq!(size(12), "12 B");
        assert_eq!(size(132_767), "132.8 kB");
        assert_eq!(size(33_000_000), "33.0 MB");
        assert_eq!(short("sha256:0123456789abcdef"), "0123456789ab");
    }
}
