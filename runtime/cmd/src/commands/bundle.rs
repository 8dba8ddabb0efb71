//! `sampan bundle`: images and manifests in one signed file, which reaches a machine on a stick or through a registry.

use std::fs::File;
use std::io::{BufReader, Write as _};
use std::path::Path;
use std::process::ExitCode;

use sampan_bundle::{Access, Contents, MediaTypes};

use super::{bundle_apply, image};
use crate::bundle;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::features::DEVELOPMENT;
use sampan_config::args::{BundleArgs, BundleCommand, PushArgs};
use sampan_roles::server::factory_bundle::public_keys as keys;

pub(super) fn run(args: BundleArgs) -> Result<ExitCode, CommandError> {
    let text = match args.command {
        BundleCommand::Key { file } => key(&file)?,
        BundleCommand::Make(args) if const { DEVELOPMENT.is_built } => describe(&bundle::make(&args)?),
        BundleCommand::Make(_) => return Err(DEVELOPMENT.refusal("sampan bundle make")),
        BundleCommand::Push(args) => return push(&args).map(|()| ExitCode::SUCCESS),
        BundleCommand::Verify { file, key } => describe(&verify(&file, &key.key)?),
        BundleCommand::Sbom { file, image: None, key } => {
            let contents = verify(&file, &key.key)?;
            if contents.sboms.is_empty() {
                sampan_base::output::print_notice("the bundle has no SBOM");
            }
            contents.sboms.into_keys().map(|name| name + "\n").collect::<String>()
        }
        BundleCommand::Sbom { file, image: Some(name), key } => {
            print_sbom(&file, &name, &key.key)?;
            return Ok(ExitCode::SUCCESS);
        }
        BundleCommand::Apply { file, key, options, data } => {
            bundle_apply::run(&file, &keys(&key.key)?, data.data_dir, &options, describe)?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    super::print(&text);
    Ok(ExitCode::SUCCESS)
}

fn key(file: &Path) -> Result<String, CommandError> {
    if file.exists() {
        return Err(CommandError::new(format!("{} already exists", file.display())));
    }
    let public = file.with_added_extension("pub");
    let (private_pem, public_pem) =
        sampan_bundle::generate().with_context(|| "failed to generate a key".to_owned())?;
    for (path, text, mode) in [(file, private_pem, 0o600), (public.as_path(), public_pem, 0o644)] {
        sampan_util::file::replace(path, text.as_bytes(), mode)
            .with_context(|| format!("{} cannot be written", path.display()))?;
    }
    Ok(format!(
        "{} signs bundles: keep it. Machines verify them with {} at /etc/sampan/bundle.pub.\n",
        file.display(),
        public.display()
    ))
}

/// Pushes to each address in turn, and reports each at once, since a later one may fail.
fn push(args: &PushArgs) -> Result<(), CommandError> {
    let registry = bundle::registries(args.private_registry.as_deref(), &args.data).client();
    let runtime = sampan_base::runtime::current_thread()?;
    for address in &args.addresses {
        let access = Access { insecure: args.insecure_registry, ..bundle::access(address) };
        let pushed = match args.file.to_str().filter(|source| source.starts_with("oci://")) {
            Some(_) if args.media_types.is_some() => {
                return Err(CommandError::new(
                    "--media-types is for a bundle's file; another tag keeps the media types",
                ));
            }
            Some(source) => {
                runtime.block_on(Box::pin(sampan_bundle::promote(source, address, &registry, &access)))
            }
            None => runtime.block_on(Box::pin(sampan_bundle::push(
                &args.file,
                address,
                args.media_types,
                &registry,
                &access,
            ))),
        };
        let pushed =
            pushed.with_context(|| format!("failed to push {} to {address}", args.file.display()))?;
        let mut uploaded = pushed.uploaded;
        for url in &pushed.urls {
            let size = image::size(std::mem::take(&mut uploaded));
            super::print(&format!("{url}@{}, {size} uploaded\n", pushed.digest));
        }
        if args.media_types.is_none() && pushed.media_types == MediaTypes::Oci {
            sampan_base::output::warn(&format!(
                "{address} has the media types of an OCI image instead of sampan's own, which some registries reject"
            ));
        }
    }
    Ok(())
}

fn verify(file: &Path, key: &Path) -> Result<Contents, CommandError> {
    let keys = keys(key)?;
    let cannot = || format!("bundle {} was rejected", file.display());
    sampan_bundle::read(&mut open(file)?, &keys).with_context(cannot)
}

fn open(file: &Path) -> Result<BufReader<File>, CommandError> {
    let opened =
        File::open(file).with_context(|| format!("failed to open the bundle's file {}", file.display()))?;
    Ok(BufReader::new(opened))
}

fn print_sbom(file: &Path, name: &str, key: &Path) -> Result<(), CommandError> {
    let keys = keys(key)?;
    let cannot = || format!("bundle {} was rejected", file.display());
    let mut from = open(file)?;
    let Some(sbom) = sampan_bundle::read_sbom(&mut from, &keys, name).with_context(cannot)? else {
        return Err(CommandError::new(format!(
            "bundle {} has no SBOM for the image {name:?}; without an image, this command lists those that have one",
            file.display()
        )));
    };
    // The output usually goes to a file, which a full disk must not cut short unnoticed.
    let mut out = std::io::stdout().lock();
    let written = out.write_all(&sbom).and_then(|()| out.flush());
    written.with_context(|| "failed to write the SBOM".to_owned())
}

fn describe(contents: &Contents) -> String {
    let version = contents.version.as_ref().map(|version| format!(" {version}")).unwrap_or_default();
    let count = contents.images.len() + contents.linux_images.len() + contents.volumes.len();
    let mut lines =
        vec![format!("{}{version}, {}, with {count} images", contents.name, image::size(contents.size()))];
    lines.extend(contents.images.iter().map(|name| format!("  {name}")));
    for image in &contents.linux_images {
        let platforms: Vec<_> = image.platforms.iter().map(|one| one.platform.as_str()).collect();
        lines.push(format!("  {} ({})", image.name, platforms.join(", ")));
    }
    lines.extend(contents.volumes.keys().map(|name| format!("  {name} (volume)")));
    let processors: std::collections::BTreeSet<_> =
        contents.compiled.iter().map(|code| code.processor.as_str()).collect();
    if !processors.is_empty() {
        lines.push(format!("compiled for {}", Vec::from_iter(processors).join(", ")));
    }
    lines.extend(contents.sboms.keys().map(|name| format!("SBOM for {name}")));
    lines.join("\n") + "\n"
}
