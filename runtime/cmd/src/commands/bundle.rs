//! `sampan bundle`: images and manifests in one signed file, made where there is a network and applied where there is
//! none.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use sampan_images::Library;
use sampan_pki::MachineRole;
use serde_json::{Value, json};

use super::image;
use crate::args::{BundleArgs, BundleCommand, MakeArgs};
use crate::bundle::{self, Contents, PrivateKey, PublicKey};
use crate::data_dir;
use crate::error::{CommandError, Doing};
use crate::registries::RegistriesFile;
use crate::sources::{Content, Sources};

pub(super) fn run(args: BundleArgs) -> Result<ExitCode, CommandError> {
    let text = match args.command {
        BundleCommand::Key { file } => key(&file)?,
        BundleCommand::Make(args) => make(args)?,
        BundleCommand::Verify { file, key } => describe(&read(&file, &key.key, None)?),
        BundleCommand::Apply { file, key, data } => apply(&file, &key.key, data.data_dir)?,
    };
    super::print(&text);
    Ok(ExitCode::SUCCESS)
}

fn key(file: &Path) -> Result<String, CommandError> {
    if file.exists() {
        return Err(CommandError::new(format!("{} already exists", file.display())));
    }
    let public = file.with_added_extension("pub");
    let (private_pem, public_pem) = bundle::generate().doing(|| "failed to generate a key".to_owned())?;
    for (path, text, mode) in [(file, private_pem, 0o600), (public.as_path(), public_pem, 0o644)] {
        sampan_util::file::replace(path, text.as_bytes(), mode)
            .doing(|| format!("{} cannot be written", path.display()))?;
    }
    Ok(format!(
        "{} signs bundles: keep it. Machines verify them with {} at /etc/sampan/bundle.pub.\n",
        file.display(),
        public.display()
    ))
}

fn make(args: MakeArgs) -> Result<String, CommandError> {
    let unusable = |file: &Path| format!("--key {}", file.display());
    let pem = sampan_util::text::read(&args.key).doing(|| unusable(&args.key))?;
    let key = PrivateKey::parse(&pem).doing(|| unusable(&args.key))?;
    let name = args.file.file_stem().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
    if let Some(mistake) = sampan_api::names::is_dns1123_label(&name).first() {
        return Err(CommandError::new(format!("invalid bundle name {name:?}: {mistake}")));
    }
    let content = Sources::new(args.paths.clone(), false)?.first;
    let staging = tempfile::tempdir().doing(|| "failed to create a temporary directory".to_owned())?;
    let list: Vec<&Value> = content.manifests.iter().map(|manifest| &manifest.object).collect();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": list}).to_string();
    std::fs::write(staging.path().join(bundle::MANIFESTS), list)
        .doing(|| "the manifests cannot be packed".to_owned())?;
    let images = gather(&args, &content, &staging.path().join(bundle::IMAGES))?;
    let cannot = || format!("{} cannot be written", args.file.display());
    let new = args.file.with_added_extension("new");
    let written = File::create(&new)
        .doing(cannot)
        .and_then(|file| {
            bundle::write(staging.path(), &name, images, &key, BufWriter::new(file)).doing(cannot)
        })
        .and_then(|contents| std::fs::rename(&new, &args.file).doing(cannot).map(|()| contents));
    if written.is_err() {
        // An incomplete bundle is deleted.
        drop(std::fs::remove_file(&new));
    }
    Ok(describe(&written?))
}

/// Copies all images that the manifests name to a new image library, and returns their names.
fn gather(args: &MakeArgs, content: &Content, folder: &Path) -> Result<Vec<String>, CommandError> {
    let library = Library::open(folder).doing(|| "the images cannot be packed".to_owned())?;
    let mut given = Vec::new();
    for option in &args.image {
        let wrong = || CommandError::new(format!("--image {option}: must be NAME=FILE"));
        let (name, file) = option.split_once('=').ok_or_else(wrong)?;
        given.push((name, PathBuf::from(file)));
    }
    given.extend(content.modules.iter().map(|module| (module.image.as_str(), module.file.clone())));
    let data_dir = data_dir::existing(args.data.data_dir.clone()).ok();
    let own = data_dir.as_ref().map(|path| path.join("images")).filter(|path| path.exists());
    let own = own.and_then(|path| Library::open(&path).ok());
    let mut wanted = BTreeSet::new();
    content.manifests.iter().for_each(|manifest| images(&manifest.object, &mut wanted));
    let (mut packed, mut missing) = (Vec::new(), Vec::new());
    for name in wanted {
        let cannot = || format!("image {name}");
        if let Some((_, file)) = given.iter().find(|(given, _)| *given == name) {
            library.import(&name, file).doing(cannot)?;
        } else if library.find(&name).doing(cannot)?.is_some() {
            // This image is built into the program.
            continue;
        } else if !matches!(&own, Some(own) if library.take_over(own, &name).doing(cannot)?.is_some()) {
            missing.push(name.clone());
        }
        packed.push(name);
    }
    if !missing.is_empty() {
        let registries = data_dir.as_deref().unwrap_or(Path::new("/etc/sampan"));
        let registries = RegistriesFile::new(args.private_registry.clone(), registries);
        image::pull(folder, &missing, &registries)?;
    }
    Ok(packed)
}

/// The images that an object's containers name.
fn images(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            for (key, member) in members {
                let containers = ["containers", "initContainers"].contains(&key.as_str());
                for container in member.as_array().filter(|_| containers).into_iter().flatten() {
                    found.extend(container.get("image").and_then(Value::as_str).map(str::to_owned));
                }
                images(member, found);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| images(item, found)),
        _ => {}
    }
}

fn read(file: &Path, key: &Path, folder: Option<&Path>) -> Result<Contents, CommandError> {
    let unusable = || format!("failed to load the public key {} that verifies bundles", key.display());
    let pem = sampan_util::text::read(key).doing(unusable)?;
    let key = PublicKey::parse(&pem).doing(unusable)?;
    let cannot = || format!("bundle {} was rejected", file.display());
    let from = BufReader::new(File::open(file).doing(cannot)?);
    bundle::read(from, &key, folder).doing(cannot)
}

fn apply(file: &Path, key: &Path, data_dir: Option<PathBuf>) -> Result<String, CommandError> {
    let data_dir = image::find(data_dir)?;
    // The bundle is unpacked in the folder of images: it is on the same disk, and the node removes files that a crash
    // left there.
    let cannot = || format!("nothing can be written to {}", data_dir.display());
    let images = data_dir.join("images");
    let library = Library::open(&images).doing(cannot)?;
    let staging = tempfile::Builder::new().prefix("pull-bundle-").tempdir_in(&images).doing(cannot)?;
    let contents = read(file, key, Some(staging.path()))?;
    let packed = Library::open(&staging.path().join(bundle::IMAGES)).doing(cannot)?;
    for name in &contents.images {
        let held = library.take_over(&packed, name).doing(|| format!("image {name}"))?;
        held.ok_or_else(|| CommandError::new(format!("image {name} is not in the bundle")))?;
    }
    let mut text = describe(&contents);
    let joined = sampan_join::joined(&data_dir.join("tls"))
        .doing(|| "this machine's keys cannot be used".to_owned())?;
    if joined.is_some_and(|joined| !joined.roles.contains(&MachineRole::Server)) {
        text.push_str("The images are imported. Apply the bundle on a server, too: it has the manifests.\n");
        return Ok(text);
    }
    let folder = data_dir.join(sampan_manifests::DIRECTORY);
    let list = std::fs::read(staging.path().join(bundle::MANIFESTS)).doing(cannot)?;
    sampan_util::file::make_private_dir(&folder)
        .and_then(|()| {
            sampan_util::file::replace_private(&folder.join(format!("bundle-{}.json", contents.name)), &list)
        })
        .doing(cannot)?;
    text.push_str("The images are imported, and the server applies the manifests.\n");
    Ok(text)
}

fn describe(contents: &Contents) -> String {
    let images: String = contents.images.iter().map(|name| format!("  {name}\n")).collect();
    format!(
        "{}, {}, with {} images\n{images}",
        contents.name,
        image::size(contents.size()),
        contents.images.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_found_wherever_containers_are() {
        let container = json!([{"name": "c", "image": "a"}]);
        let object = json!({
            "data": {"image": "no"},
            "spec": {"jobTemplate": {"spec": {"template": {"spec": {"containers": container, "initContainers": [{"image": "b"}]}}}}},
        });
        let mut found = BTreeSet::new();
        images(&object, &mut found);
        assert_eq!(found.into_iter().collect::<Vec<_>>(), ["a", "b"]);
    }
}
