//! What a vendor does with bundles: collecting manifests, images and compiled code, and logging in to registries. The
//! format, the store and the transport are in `sampan-bundle`.

mod code;
mod docker_config;
mod fit;
mod images;
mod manifests;
mod sboms;

use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::Once;

use sampan_bundle::{Contents, MAX_MANIFESTS, PrivateKey, Substitution};
use sampan_util::bounded::ByteSize;
use sampan_util::file::{AtomicFile, Durability, Mode};
use serde_json::{Value, json};

pub(crate) use self::docker_config::access;
use self::fit::Misfit;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::print_notice;
use sampan_config::args::{DataDirArgs, MakeArgs};
use sampan_config::installed::InstalledService;
use sampan_config::pod_settings::memory_for_pods;
use sampan_config::registries::RegistriesFile;
use sampan_dev::clusters::select::{Access, ClusterAccess};
use sampan_dev::clusters::target;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Writes a bundle.
pub(crate) fn make(args: &MakeArgs) -> Result<Contents, CommandError> {
    let unusable = || format!("--key {}", args.key.display());
    let pem = sampan_util::text::read(&args.key).with_context(unusable)?;
    let key = PrivateKey::parse(&pem).with_context(unusable)?;
    let stem = args.file.file_stem().and_then(|name| name.to_str());
    let name = args.name.as_deref().or(stem).unwrap_or_default();
    if let Some(mistake) = sampan_api::names::is_dns1123_label(name).first() {
        return Err(CommandError::new(format!("invalid bundle name {name:?}: {mistake}")));
    }
    // Pulling and compiling take long, so a wrong file is reported first.
    let sboms = sboms::read(&args.sbom)?;
    let mut contents = Contents::new(name, args.version.clone());
    let (content, substitution) = manifests::read(args)?;
    let targets = code::Targets::new(args, content.devices.as_ref())?;
    match targets.memory.map(|memory| fit::check(&content.manifests, memory_for_pods(memory))) {
        // The devices may form a cluster.
        Some(Err(misfit @ Misfit::Sum { .. })) => sampan_base::output::warn(&misfit.to_string()),
        Some(Err(misfit)) => {
            return Err(CommandError::caused("the application does not fit its devices", misfit));
        }
        Some(Ok(())) | None => {}
    }
    contents.substitution = substitution;
    contents.requires_values = substitution == Substitution::Always;
    let staging = tempfile::tempdir().with_context(|| "failed to create a temporary directory".to_owned())?;
    let list: Vec<&Value> = content.manifests.iter().map(|manifest| &manifest.object).collect();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": list}).to_string();
    if list.len() as u64 > MAX_MANIFESTS {
        let (size, limit) = (ByteSize(list.len() as u64), ByteSize(MAX_MANIFESTS));
        return Err(CommandError::new(format!(
            "the manifests have {size} as JSON, and a bundle's limit is {limit}"
        )));
    }
    std::fs::write(staging.path().join(sampan_bundle::MANIFESTS), list)
        .with_context(|| "the manifests cannot be packed".to_owned())?;
    sampan_base::runtime::current_thread()?.block_on(Box::pin(images::pack_all(
        args,
        &content,
        &targets,
        staging.path(),
        &mut contents,
    )))?;
    sboms::pack_all(&sboms, staging.path(), &mut contents)?;
    let cannot = || format!("{} cannot be written", args.file.display());
    let new = AtomicFile::create(&args.file, Mode::DEFAULT).with_context(cannot)?;
    let contents = sampan_bundle::write(staging.path(), contents, &key, &mut BufWriter::new(new.file()))
        .with_context(cannot)?;
    new.commit(Durability::Content).with_context(cannot)?;
    Ok(contents)
}

/// The `registries.yaml` of a machine that may have no data directory.
pub(crate) fn registries(named: Option<&Path>, data: &DataDirArgs) -> RegistriesFile {
    let data_dir = own_data_dir(data);
    let of_service = || InstalledService::with_data_dir(data_dir.as_deref()?)?.path("private-registry");
    let named = named.map(Path::to_owned).or_else(of_service);
    RegistriesFile::new(named, data_dir.as_deref().unwrap_or(Path::new("/etc/sampan")))
}

/// The data directory whose images and `registries.yaml` count, if there is one. Bundles need no cluster, so a doubt
/// about it is no error.
fn own_data_dir(data: &DataDirArgs) -> Option<PathBuf> {
    static WARNED: Once = Once::new();
    let selected = target::data_dir(ClusterAccess::Machine, Access::Read, data.data_dir.clone())
        .unwrap_or_else(|doubt| {
            WARNED.call_once(|| {
                print_notice(&format!("no cluster's images and registries.yaml are used: {doubt}"))
            });
            None
        });
    selected.filter(|path| std::fs::read_dir(path).is_ok())
}
