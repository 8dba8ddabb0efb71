//! Imports an image into a node's store, and compiles it. The node may run meanwhile.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use sampan_cri::{ImageService as _, Progress};
use sampan_images::{ImageSource, Library, LibraryError, Reference};
use sampan_join::MachineRole;
use sampan_wasm::artifact::{ArtifactError, Compiler};
use sampan_wasm::engine::{Engines, Tier};
use sampan_wasm::{CustomInterfaces, ImageStore};

use super::{Notice, linux_image};
use sampan_base::error::{CommandError, WithContext};

/// How often the progress bar is redrawn.
const REDRAW: Duration = Duration::from_millis(100);
/// The length of a full bar in characters.
const BAR: u64 = 30;

/// Who stores an image.
pub(crate) struct Importer<'a> {
    pub(crate) compiler: Compiler,
    /// The interfaces that the node has beside its own.
    pub(crate) interfaces: CustomInterfaces,
    pub(crate) notice: Notice<'a>,
    /// Whether a progress bar is drawn on standard error.
    pub(crate) has_terminal: bool,
}

/// Stores and compiles the image in a file, and returns its ID.
pub(crate) fn import(
    importer: &Importer<'_>,
    library: &Library,
    data_dir: &Path,
    name: &str,
    source: &ImageSource,
) -> Result<String, CommandError> {
    let failed = |error: LibraryError| CommandError::new(error.full());
    // An image that has the name already must outlast a module that cannot run.
    let is_replacement = library.find(name).map_err(failed)?.is_some();
    let imported = if is_replacement {
        library.import_on_trial(name, source)
    } else {
        library.import_from(name, source).map(|held| (held, name.to_owned()))
    };
    let (held, first_name) = match imported {
        Ok(imported) => imported,
        Err(error @ LibraryError::Unsupported { .. }) => {
            let id = linux_image::import(data_dir, name, &source.file, failed(error))?;
            // A WebAssembly image of the same name would be preferred.
            library.remove(name).map_err(failed)?;
            return Ok(id);
        }
        Err(error) => return Err(failed(error)),
    };

    let shown = &full_name(name);
    let mut outcome = Ok(());
    match store(&data_dir.join("images"), importer.compiler.clone()) {
        Ok(store) => {
            let compiling = compile(importer, &store, shown, &held.info.id, is_agent(data_dir));
            outcome = sampan_base::runtime::current_thread()?.block_on(compiling);
        }
        Err(error) => {
            (importer.notice)(&format!("{shown} is not compiled yet: {}", sampan_util::error::chain(&error)))
        }
    }
    let can_run = !matches!(outcome, Err(CannotRun::Anywhere { .. }));
    let replaced =
        if is_replacement && can_run { library.import_from(name, source).map(drop) } else { Ok(()) };
    if is_replacement || !can_run {
        library.remove(&first_name).map_err(failed)?;
    }
    replaced.map_err(failed)?;
    outcome.map_err(|error| CommandError::new(error.to_string()))?;
    Ok(held.info.id)
}

/// Whether the machine has joined a cluster as an agent, so that a server can compile for it.
pub(crate) fn is_agent(data_dir: &Path) -> bool {
    let joined = sampan_join::joined(&data_dir.join("tls")).ok().flatten();
    joined.is_some_and(|joined| !joined.roles.contains(&MachineRole::Server))
}

/// A name as it is stored: `docker.io/library/app:latest` for `app`. The same image may have other names too.
pub(crate) fn full_name(name: &str) -> String {
    name.parse::<Reference>().map_or_else(|_| name.to_owned(), |reference| reference.to_string())
}

/// The image store with a compiler.
pub(crate) fn store(images: &Path, compiler: Compiler) -> Result<ImageStore, CommandError> {
    let engines = Engines::new()
        .with_context(|| "WebAssembly cannot run here; 'sampan check' tells more".to_owned())?;
    ImageStore::open_shared(images, engines, compiler)
        .with_context(|| format!("the images in {} cannot be used", images.display()))
}

/// Why an image will not run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CannotRun {
    #[error("{name} cannot run: {why}")]
    Anywhere { name: String, why: String },
    #[error("{name} is stored, but cannot run here: {why}")]
    Here { name: String, why: String },
}

/// Compiles an image. A failure that may pass is no error: the node tries again, and tells its pods. Neither is a lack of
/// memory on an agent.
pub(crate) async fn compile(
    importer: &Importer<'_>,
    store: &ImageStore,
    name: &str,
    id: &str,
    is_agent: bool,
) -> Result<(), CannotRun> {
    let mut compiled = with_progress(importer, store, name, id, store.optimise(id)).await;
    if let Err(error @ ArtifactError::OutOfMemory { .. }) = compiled {
        compiled = with_progress(importer, store, name, id, store.load(id)).await;
        if compiled.as_ref().is_ok_and(|image| image.tier() == Tier::Baseline) {
            (importer.notice)(&format!("{name} is not optimised, and runs slower: {error}"));
        }
    }
    match compiled {
        Ok(image) => {
            let warnings = sampan_wasm::image_warnings(&image, &importer.interfaces);
            let unlinkable = |error| CannotRun::Anywhere {
                name: name.to_owned(),
                why: format!("it cannot be linked: {error:#}"),
            };
            for text in warnings.map_err(unlinkable)? {
                (importer.notice)(&format!("{name}: {text}"));
            }
        }
        Err(error @ ArtifactError::Refused(_)) => {
            return Err(CannotRun::Anywhere { name: name.to_owned(), why: error.to_string() });
        }
        Err(ArtifactError::OutOfMemory { needed, spare }) if is_agent => (importer.notice)(&format!(
            "{name} is not compiled yet: that needs about {} MiB of memory, and this node can spare {} MiB; a server will compile it when the first pod starts",
            needed.div_ceil(1 << 20),
            spare >> 20
        )),
        Err(error @ ArtifactError::NoCompiler) => (importer.notice)(&format!(
            "{name} is not compiled yet: {error}; a server must compile it when the first pod starts"
        )),
        Err(error @ ArtifactError::OutOfMemory { .. }) => {
            return Err(CannotRun::Here { name: name.to_owned(), why: error.to_string() });
        }
        Err(error) => {
            (importer.notice)(&format!("{name} is not compiled yet: {}", sampan_util::error::chain(&error)))
        }
    }
    Ok(())
}

/// Waits for work on `key`; shows its progress if there is a terminal.
pub(crate) async fn with_progress<T>(
    importer: &Importer<'_>,
    store: &ImageStore,
    name: &str,
    key: &str,
    work: impl Future<Output = T>,
) -> T {
    let mut terminal = std::io::stderr();
    let (mut work, mut drawn) = (std::pin::pin!(work), false);
    loop {
        if let Ok(done) = tokio::time::timeout(REDRAW, &mut work).await {
            if drawn {
                let _ = write!(terminal, "\r\x1b[K");
            }
            return done;
        }
        if importer.has_terminal
            && let Some(progress) = store.progress(key)
        {
            // If the terminal was closed, the work continues.
            let _ = write!(terminal, "\r\x1b[K{}", line(name, progress)).and_then(|()| terminal.flush());
            drawn = true;
        }
    }
}

/// The progress as a bar.
fn line(name: &str, progress: Progress) -> String {
    let (operation, done, total) = match progress {
        Progress::Waiting => return format!("{name}: waiting"),
        Progress::Fetching { done, total } => ("fetching", done, total),
        Progress::Compiling { done, total } => ("compiling", done, total),
    };
    let part = |of: u64| done.min(total).saturating_mul(of).checked_div(total).unwrap_or(0);
    let full = "#".repeat(usize::try_from(part(BAR)).unwrap_or(0));
    format!(
        "{name}: {operation} [{full:-<width$}] {} %",
        part(100),
        width = usize::try_from(BAR).unwrap_or(0)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_shows_the_progress() {
        let bar = |done, total| line("a", Progress::Compiling { done, total });
        assert_eq!(bar(0, 0), format!("a: compiling [{}] 0 %", "-".repeat(30)));
        assert_eq!(bar(1, 2), format!("a: compiling [{}{}] 50 %", "#".repeat(15), "-".repeat(15)));
        assert_eq!(bar(9, 2), format!("a: compiling [{}] 100 %", "#".repeat(30)));
    }
}
