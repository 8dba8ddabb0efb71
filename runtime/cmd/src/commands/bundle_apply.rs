//! `sampan bundle apply`: stores a bundle on this machine and, on a server, offers it to its Release. The server need not
//! run.

use std::path::{Path, PathBuf};

use sampan_bundle::{Bundle, Contents, PublicKey};
use sampan_images::Library;
use sampan_pki::MachineRole;
use sampan_releases::Permission;
use sampan_wasm::HAS_COMPILERS;
use sampan_wasm::artifact::{ArtifactError, Target, has_own_code};

use crate::operations::bundle::{OfferError, Received, discard, import, rejected};
use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::{print, print_notice};
use sampan_config::args::ApplyOptions;
use sampan_dev::selected_dir;

/// Applies the bundle in `file`. `describe` gives the first lines of the output.
pub(super) fn run(
    file: &Path,
    keys: &[PublicKey],
    data_dir: Option<PathBuf>,
    options: &ApplyOptions,
    describe: fn(&Contents) -> String,
) -> Result<(), CommandError> {
    let data_dir = selected_dir::existing_or_new(data_dir)?;
    let input = crate::owner::become_owner_with(&data_dir, file)?;
    let joined = sampan_join::joined(&data_dir.join("tls"))
        .with_context(|| "this machine's keys cannot be used".to_owned())?;
    let received = Received::verify(&data_dir, input.path(), keys).with_context(|| rejected(file))?;
    drop(input);
    sampan_dev::clusters::target::announce(&data_dir);
    let bundle = &received.bundle;
    let (contents, name) = (&bundle.contents, &bundle.contents.name);
    if joined.is_some_and(|joined| !joined.roles.contains(&MachineRole::Server)) {
        import(bundle, &data_dir)?;
        let has_kept_tags = report_kept_tags(bundle, &data_dir)?;
        adopt_code(bundle, &data_dir)?;
        if !HAS_COMPILERS {
            report_missing_code(bundle, &data_dir)?;
        }
        discard(&sampan_releases::store(&data_dir), &|other| {
            other.contents.name == *name && other.digest != bundle.digest
        });
        print(&describe(contents));
        if !has_kept_tags {
            print("The images are imported. ");
        }
        print("Apply the bundle on a server, too: it has the manifests.\n");
        if options.wait {
            return Err(CommandError::new(format!(
                "the release {name} was not installed: only a server installs a bundle, so --wait cannot succeed on an agent"
            )));
        }
        return Ok(());
    }
    let permission = match (options.force, options.allow_downgrade) {
        (true, _) => Permission::Any,
        (false, true) => Permission::AnyVersion,
        (false, false) => Permission::Newer,
    };
    let inbox = received.offer(&data_dir, permission).map_err(|error| match error {
        OfferError::Refused { why, needs } => {
            let flag = if needs == Permission::AnyVersion { "--allow-downgrade" } else { "--force" };
            CommandError::new(format!("{}: {why}; {flag} applies it nevertheless", rejected(file)))
        }
        OfferError::Failed(error) => error,
    })?;
    print(&describe(contents));
    print("The images are imported, and the server applies the manifests.\n");
    if options.wait {
        let waited = inbox.wait(bundle, &mut |state| print(&format!("{state}\n")));
        for remark in inbox.remarks(bundle) {
            print(&format!("{remark}\n"));
        }
        waited.map_err(|why| CommandError::new(format!("the release {name} {why}")))?;
        print(&format!("The release {name} is ready.\n"));
    } else {
        print(&format!("'kubectl get release {name}' shows the progress.\n"));
    }
    Ok(())
}

/// Names the tags that an agent has for other images than the bundle's, which it has not imported. Returns whether there
/// are any.
fn report_kept_tags(bundle: &Bundle, data_dir: &Path) -> Result<bool, CommandError> {
    let library = Library::open(&data_dir.join("images"))
        .with_context(|| "the node's images cannot be read".to_owned())?;
    let mut has_kept_tags = false;
    for name in &bundle.contents.images {
        let failed = || format!("image {name}");
        let offered = bundle.library().with_context(failed)?.find(name).with_context(failed)?;
        let own = library.find(name).with_context(failed)?;
        if let (Some(offered), Some(own)) = (offered, own)
            && offered.info.id != own.info.id
        {
            print_notice(&format!(
                "{name} was not imported: the tag keeps its earlier image until the release moves it"
            ));
            has_kept_tags = true;
        }
    }
    Ok(has_kept_tags)
}

/// Takes the bundle's code for those modules of an agent that have none. Its pods may have to start before a server installs
/// the release.
fn adopt_code(bundle: &Bundle, data_dir: &Path) -> Result<(), CommandError> {
    let Some(target) = Target::of_this_node() else { return Ok(()) };
    let images = data_dir.join("images");
    let mut lacking = Vec::new();
    for code in &bundle.contents.compiled {
        if code.engine == target.variant() && !has_own_code(&images, &code.module) {
            lacking.push(code);
        }
    }
    if lacking.is_empty() {
        return Ok(());
    }
    // The node will run it as native code, and the store may have had the file since an earlier bundle.
    bundle.verify().with_context(|| "the stored bundle is damaged".to_owned())?;
    let store = super::image::store(&images)?;
    let runtime = sampan_base::runtime::current_thread()?;
    for code in lacking {
        let file = bundle.path(&code.path);
        match runtime.block_on(sampan_releases::adopt_code(&store, &code.module, &file, code.is_compressed)) {
            // A tag that the node has already keeps its image until the release switches.
            Ok(()) | Err(ArtifactError::NotFound(_)) => {}
            Err(error @ ArtifactError::Incompatible(_)) => print_notice(&error.to_string()),
            Err(error) => {
                return Err(CommandError::caused("the bundle's compiled code cannot be stored", error));
            }
        }
    }
    Ok(())
}

/// Names the images that a build without compilers cannot start before it has reached a server.
fn report_missing_code(bundle: &Bundle, data_dir: &Path) -> Result<(), CommandError> {
    let store = super::image::store(&data_dir.join("images"))?;
    let runtime = sampan_base::runtime::current_thread()?;
    let offered = bundle.library().with_context(|| "the bundle's images cannot be read".to_owned())?;
    for name in &bundle.contents.images {
        // On the node, the name may still be that of an earlier image.
        let Some(image) = offered.find(name).with_context(|| format!("image {name}"))? else {
            continue;
        };
        if let Err(error @ ArtifactError::NoCompiler) = runtime.block_on(store.load(&image.info.id)) {
            print_notice(&format!(
                "{name} is not compiled yet: {error}; connect the agent to a server, or make the bundle with --compile-for"
            ));
        }
    }
    Ok(())
}
