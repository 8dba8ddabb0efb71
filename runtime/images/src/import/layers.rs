//! Container images whose layers contain files: the module is the file that the entrypoint names. The other
//! files are kept for the image's containers; devices are left out.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use tar::EntryType;

use super::super::error::ImportError;
use super::archive::{broken, inside, is_regular};
use super::bundle::{self, Bundle};
use super::oci::Config;
use super::{Content, layout, limits, source};
use crate::memory::Allowance;

/// The name's prefix that marks a removed file.
const WHITEOUT: &str = ".wh.";
/// The name that marks a directory whose content in lower layers is removed.
const OPAQUE: &str = ".wh..wh..opq";
/// How many links are followed.
const MAX_LINKS: usize = 8;
/// The bytes that an entry takes among the changes of its layer and in the combined files, without its names.
const PER_ENTRY: u64 = 192;

/// Refuses images for other platforms before their layers are read, unless their program is a module:
/// common tools build images for WebAssembly that say `linux`.
pub(super) fn refuse_other_platforms(config: &Config) -> Result<(), ImportError> {
    let platform = config.platform();
    let program = program(config).unwrap_or_default();
    if platform.is_wasm() || platform.is_unknown() || program.ends_with(".wasm") {
        return Ok(());
    }
    Err(layout::not_wasm(&platform.to_string()))
}

/// The program: the first word of the image's command.
fn program(config: &Config) -> Option<String> {
    let config = config.image_config();
    config.entrypoint.into_iter().chain(config.cmd).next()
}

/// Unpacks the module to `staging`, and the other files into an archive there.
pub(super) fn content(layers: &[PathBuf], config: &Config, staging: &Path) -> Result<Content, ImportError> {
    let files = Files::of_image(layers, config)?;
    let chosen =
        files.choose(program(config).as_deref(), &config.image_config().working_dir.unwrap_or_default())?;
    let Some(layer) = layers.get(chosen.layer) else { return Err(ImportError::broken("a layer is missing")) };
    let to = staging.join("module.wasm");
    extract(layer, &chosen, &to)?;
    let others = files.nodes.iter().any(|(path, node)| *path != chosen.path && *node != Node::Special);
    let bundle = staging.join("files.tar.zst");
    if others {
        let mut archive = Bundle::create(&bundle)?;
        files.write(layers, &mut archive)?;
        archive.finish()?;
    }
    Ok(Content { module: to, files: others.then_some(bundle) })
}

/// Writes all files of a container image.
pub(super) fn unpack(
    layers: &[PathBuf],
    config: &Config,
    to: &mut impl bundle::Files,
) -> Result<(), ImportError> {
    Files::of_image(layers, config)?.write(layers, to)
}

/// Writes all files of several archives without an image configuration. Files of later archives replace those of
/// earlier ones.
pub(super) fn unpack_archives(archives: &[PathBuf], to: &mut impl bundle::Files) -> Result<(), ImportError> {
    let mut files = Files::default();
    for (number, path) in archives.iter().enumerate() {
        files.apply(path, number)?;
    }
    files.write(archives, to)
}

/// The kind of file at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Node {
    /// A file, with the number of its layer.
    File(usize),
    /// A link, with its target from the root.
    Link(PathBuf),
    /// A device or another special file.
    Special,
}

/// A file in a layer.
#[derive(Debug, PartialEq, Eq)]
struct LayerFile {
    path: PathBuf,
    layer: usize,
}

/// The combined files of all layers.
#[derive(Default)]
struct Files {
    nodes: BTreeMap<PathBuf, Node>,
    directories: BTreeSet<PathBuf>,
    memory: Allowance,
}

impl Files {
    /// The combined files of an image's layers, which are checked against the digests in its configuration.
    fn of_image(layers: &[PathBuf], config: &Config) -> Result<Self, ImportError> {
        let diff_ids = &config.rootfs.diff_ids;
        if diff_ids.len() != layers.len() {
            let (named, found) = (diff_ids.len(), layers.len());
            return Err(ImportError::broken(format!(
                "the configuration names {named} layers, the image has {found}"
            )));
        }
        let mut files = Self::default();
        for (number, (path, diff_id)) in layers.iter().zip(diff_ids).enumerate() {
            let found = files.apply(path, number)?;
            if found != *diff_id {
                return Err(ImportError::broken(format!(
                    "digest mismatch: the layer {diff_id} has the content of {found}"
                )));
            }
        }
        Ok(files)
    }

    /// Applies the next layer; returns the digest of its unpacked archive.
    fn apply(&mut self, layer: &Path, number: usize) -> Result<String, ImportError> {
        let mut archive = source::hashed_layer(layer)?;
        let mut added = Vec::new();
        for entry in archive.entries().map_err(broken)? {
            let entry = entry.map_err(broken)?;
            let path = inside(&entry.path_bytes())?;
            let link = entry.link_name_bytes().map(|name| name.into_owned());
            // A link's target is stored with the link's directory before it.
            let names = path.capacity() + link.as_ref().map_or(0, |link| 2 * (path.capacity() + link.len()));
            self.memory
                .add(PER_ENTRY + names as u64)
                .map_err(ImportError::memory("the list of the image's files"))?;
            if let Some(change) = change(path, entry.header().entry_type(), link, number)? {
                added.push(change);
            }
        }
        // Bytes after the archive's end belong to the layer's digest too.
        let reader = archive.finish().map_err(broken)?;
        self.change(added);
        Ok(reader.finish().to_string())
    }

    /// Applies a layer's changes. Its removals concern the layers below, so they come first.
    fn change(&mut self, changes: Vec<LayerChange>) {
        for change in &changes {
            match change {
                LayerChange::Remove(path) => {
                    self.empty(path);
                    self.nodes.remove(path);
                    self.directories.remove(path);
                }
                LayerChange::Empty(path) => self.empty(path),
                LayerChange::Add(..) | LayerChange::Directory(_) => {}
            }
        }
        for change in changes {
            match change {
                LayerChange::Add(path, node) => {
                    self.nodes.insert(path, node);
                }
                LayerChange::Directory(path) => {
                    self.directories.insert(path);
                }
                LayerChange::Remove(_) | LayerChange::Empty(_) => {}
            }
        }
    }

    /// Removes everything below a directory. Paths are sorted by their components, so that follows the directory.
    fn empty(&mut self, directory: &Path) {
        let after = (Bound::Excluded(directory), Bound::Unbounded);
        let is_below = |path: &&PathBuf| path.starts_with(directory);
        while let Some(path) =
            self.nodes.range::<Path, _>(after).map(|(path, _)| path).next().filter(is_below).cloned()
        {
            self.nodes.remove(&path);
        }
        while let Some(path) = self.directories.range::<Path, _>(after).next().filter(is_below).cloned() {
            self.directories.remove(&path);
        }
    }

    /// The module: the file that the program's name points to; without a name, the only file.
    fn choose(&self, program: Option<&str>, working_dir: &str) -> Result<LayerFile, ImportError> {
        let named = match program {
            Some(program) => {
                if let Some((module, function)) = program.split_once('#') {
                    return Err(ImportError::unsupported(format!(
                        "the entrypoint names the function {function:?} of {module}; only the default entry is supported"
                    )));
                }
                inside(Path::new(working_dir).join(program).as_os_str().as_encoded_bytes())?
            }
            None => self.sole_file()?,
        };
        self.follow(&named)
    }

    /// Writes the combined files, each from the last layer that has it.
    fn write(&self, layers: &[PathBuf], to: &mut impl bundle::Files) -> Result<(), ImportError> {
        for directory in &self.directories {
            to.directory(&self.resolve_parent(directory))?;
        }
        for (number, layer) in layers.iter().enumerate() {
            let mut archive = source::archive(layer)?;
            for entry in archive.entries().map_err(broken)? {
                let entry = entry.map_err(broken)?;
                let path = inside(&entry.path_bytes())?;
                if is_regular(entry.header().entry_type())
                    && self.nodes.get(&path) == Some(&Node::File(number))
                {
                    let (size, mode) = (entry.size(), entry.header().mode().unwrap_or_default());
                    to.file(&self.resolve_parent(&path), size, mode, entry)?;
                }
            }
        }
        for (path, node) in &self.nodes {
            if let Node::Link(target) = node {
                to.link(&self.resolve_parent(path), target)?;
            }
        }
        Ok(())
    }

    /// A path with the links in its directory resolved: no file can be below a link.
    fn resolve_parent(&self, path: &Path) -> PathBuf {
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            let mut above = path.ancestors().skip(1);
            let next = above.find_map(|directory| match self.nodes.get(directory) {
                Some(Node::Link(to)) => Some(to.join(path.strip_prefix(directory).ok()?)),
                _ => None,
            });
            let Some(next) = next else { break };
            path = next;
        }
        path
    }

    fn sole_file(&self) -> Result<PathBuf, ImportError> {
        match self.nodes.keys().collect::<Vec<_>>().as_slice() {
            [only] => Ok((*only).clone()),
            [] => Err(ImportError::broken("the image holds no file")),
            _ => Err(ImportError::unsupported(
                "the image has neither entrypoint nor command to name its module",
            )),
        }
    }

    fn follow(&self, path: &Path) -> Result<LayerFile, ImportError> {
        let mut at = path.to_owned();
        for _ in 0..MAX_LINKS {
            match self.nodes.get(&at) {
                Some(Node::File(layer)) => return Ok(LayerFile { path: at, layer: *layer }),
                Some(Node::Link(to)) => at.clone_from(to),
                Some(Node::Special) => {
                    return Err(ImportError::broken(format!("/{} is not a regular file", at.display())));
                }
                None => {
                    return Err(ImportError::broken(format!(
                        "the program /{} is not in the image",
                        path.display()
                    )));
                }
            }
        }
        Err(ImportError::broken(format!("/{} is a symbolic link loop", path.display())))
    }
}

/// A change that an entry of a layer makes.
#[derive(Debug, PartialEq, Eq)]
enum LayerChange {
    /// Adds or replaces a file or link.
    Add(PathBuf, Node),
    /// Adds a directory.
    Directory(PathBuf),
    /// Removes a path with everything below it.
    Remove(PathBuf),
    /// Removes everything in a directory.
    Empty(PathBuf),
}

fn change(
    path: PathBuf,
    kind: EntryType,
    link: Option<Vec<u8>>,
    layer: usize,
) -> Result<Option<LayerChange>, ImportError> {
    let name = path.file_name().unwrap_or_default();
    let parent = path.parent().map(Path::to_owned).unwrap_or_default();
    if name == OPAQUE {
        return Ok(Some(LayerChange::Empty(parent)));
    }
    if let Some(removed) = name.as_bytes().strip_prefix(WHITEOUT.as_bytes()) {
        return Ok(Some(LayerChange::Remove(parent.join(OsStr::from_bytes(removed)))));
    }
    Ok(match kind {
        _ if is_regular(kind) => Some(LayerChange::Add(path, Node::File(layer))),
        EntryType::Link => Some(LayerChange::Add(path, Node::Link(inside(&link.unwrap_or_default())?))),
        EntryType::Symlink => {
            let target = OsStr::from_bytes(link.as_deref().unwrap_or_default());
            Some(LayerChange::Add(path, symlink(&parent.join(target))))
        }
        EntryType::Directory if !path.as_os_str().is_empty() => Some(LayerChange::Directory(path)),
        EntryType::Directory | EntryType::XGlobalHeader => None,
        _ => Some(LayerChange::Add(path, Node::Special)),
    })
}

/// The target of a symbolic link. In an image a link out of the root is no attack, but it has no target.
fn symlink(target: &Path) -> Node {
    let mut at = PathBuf::new();
    for part in target.components() {
        match part {
            std::path::Component::Normal(part) => at.push(part),
            std::path::Component::ParentDir => {
                at.pop();
            }
            _ => {}
        }
    }
    Node::Link(at)
}

/// Unpacks one file from a layer; if the layer has it several times, the last one.
fn extract(layer: &Path, chosen: &LayerFile, to: &Path) -> Result<(), ImportError> {
    let mut archive = source::archive(layer)?;
    let mut done = false;
    for entry in archive.entries().map_err(broken)? {
        let entry = entry.map_err(broken)?;
        if !is_regular(entry.header().entry_type()) || inside(&entry.path_bytes())? != chosen.path {
            continue;
        }
        let size = entry.size();
        let mut file = File::create(to).map_err(ImportError::io("writing", to))?;
        let copied = io::copy(&mut entry.take(limits::MODULE + 1), &mut file)
            .map_err(ImportError::io("writing", to))?;
        if copied != size {
            return Err(ImportError::broken("a layer is truncated, or its module is too large"));
        }
        done = true;
    }
    if done { Ok(()) } else { Err(ImportError::broken("a layer changed while it was read")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(path: &str, kind: EntryType, link: &str, layer: usize) -> Option<LayerChange> {
        change(path.into(), kind, Some(link.into()), layer).unwrap()
    }

    fn files(layers: &[&[(&str, EntryType, &str)]]) -> Files {
        let mut files = Files::default();
        for (number, layer) in layers.iter().enumerate() {
            files.change(
                layer.iter().filter_map(|(path, kind, link)| entry(path, *kind, link, number)).collect(),
            );
        }
        files
    }

    const FILE: EntryType = EntryType::Regular;

    #[test]
    fn the_entrypoint_names_the_module() {
        let plain: &[&[_]] = &[&[("app.wasm", FILE, "")]];
        let linked: &[&[_]] =
            &[&[("bin/real.wasm", FILE, "")], &[("app.wasm", EntryType::Symlink, "bin/real.wasm")]];
        let nested: &[&[_]] = &[&[("srv", EntryType::Directory, ""), ("srv/app.wasm", FILE, "")]];
        for (layers, program, directory, expected) in [
            (plain, Some("/app.wasm"), "", Ok(("app.wasm", 0))),
            (plain, Some("app.wasm"), "/", Ok(("app.wasm", 0))),
            (plain, Some("./app.wasm"), "", Ok(("app.wasm", 0))),
            (plain, None, "", Ok(("app.wasm", 0))),
            (nested, Some("app.wasm"), "/srv", Ok(("srv/app.wasm", 0))),
            (linked, Some("/app.wasm"), "", Ok(("bin/real.wasm", 0))),
            (plain, Some("/other.wasm"), "", Err("/other.wasm is not in the image")),
            (plain, Some("/app.wasm#go"), "", Err("function \"go\" of /app.wasm")),
            (plain, Some("../../etc/passwd"), "/srv", Err("leads out")),
            (&[&[]], None, "", Err("no file")),
        ] {
            let found = files(layers).choose(program, directory);
            match (found, expected) {
                (Ok(chosen), Ok((path, layer))) => assert_eq!(chosen, LayerFile { path: path.into(), layer }),
                (Err(ImportError::Broken(why) | ImportError::Unsupported(why)), Err(part)) => {
                    assert!(why.contains(part), "{why}");
                }
                (other, _) => panic!("{program:?}: {other:?}"),
            }
        }
    }

    #[test]
    fn layers_replace_and_remove_what_lies_below() {
        let replaced = files(&[&[("a.wasm", FILE, "")], &[("a.wasm", FILE, "")]]);
        assert_eq!(replaced.choose(Some("/a.wasm"), "").unwrap().layer, 1);
        let removed = files(&[&[("a.wasm", FILE, ""), ("d/x", FILE, "")], &[(".wh.d", FILE, "")]]);
        assert_eq!(removed.choose(Some("/a.wasm"), "").unwrap().layer, 0);
        let emptied = files(&[&[("d/x", FILE, "")], &[("d/a.wasm", FILE, ""), ("d/.wh..wh..opq", FILE, "")]]);
        assert_eq!(emptied.choose(Some("/d/a.wasm"), "").unwrap().layer, 1);
    }

    #[test]
    fn other_files_go_into_an_archive_as_the_last_layer_has_them() {
        use super::super::super::import::archive;
        let directory = tempfile::tempdir().unwrap();
        let layer = |name: &str, entries: &[(&str, EntryType, &str)]| {
            let path = directory.path().join(name);
            let mut builder = tar::Builder::new(File::create(&path).unwrap());
            for (name, kind, content) in entries {
                let mut header = tar::Header::new_gnu();
                header.set_entry_type(*kind);
                header.set_mode(0o755);
                if *kind == EntryType::Symlink {
                    header.set_size(0);
                    builder.append_link(&mut header, name, content).unwrap();
                } else {
                    header.set_size(content.len() as u64);
                    builder.append_data(&mut header, name, content.as_bytes()).unwrap();
                }
            }
            builder.into_inner().unwrap();
            path
        };
        let layers = [
            layer("1", &[("blobs/a", FILE, "old"), ("blobs/b", FILE, "kept"), ("blobs/c", FILE, "removed")]),
            layer(
                "2",
                &[("blobs/a", FILE, "new"), ("blobs/.wh.c", FILE, ""), ("x/l", EntryType::Symlink, "/blobs")],
            ),
            layer("3", &[("x/l/d", FILE, "below a link")]),
        ];
        let mut files = Files::default();
        for (number, layer) in layers.iter().enumerate() {
            files.apply(layer, number).unwrap();
        }
        let (bundle, to) = (directory.path().join("bundle"), directory.path().join("to"));
        let mut written = Bundle::create(&bundle).unwrap();
        files.write(&layers, &mut written).unwrap();
        written.finish().unwrap();
        archive::unpack(&bundle, &to).unwrap();
        let text = |name: &str| std::fs::read_to_string(to.join("blobs").join(name)).ok();
        assert_eq!(
            (text("a").as_deref(), text("b").as_deref(), text("c")),
            (Some("new"), Some("kept"), None)
        );
        let mut archive = source::archive(&bundle).unwrap();
        let links: Vec<_> = archive
            .entries()
            .unwrap()
            .filter_map(|entry| Some(entry.unwrap().link_name().unwrap()?.to_string_lossy().into_owned()))
            .collect();
        assert_eq!(links, ["../blobs"]);
        assert_eq!(text("d").as_deref(), Some("below a link"));
    }

    #[test]
    fn links_that_lead_nowhere_end() {
        let circle: &[&[_]] = &[&[("a", EntryType::Symlink, "b"), ("b", EntryType::Symlink, "/a")]];
        assert!(
            matches!(files(circle).choose(Some("a"), ""), Err(ImportError::Broken(why)) if why.contains("symbolic link loop"))
        );
        let out: &[&[_]] = &[&[("a", EntryType::Symlink, "../../../etc/passwd")]];
        assert!(
            matches!(files(out).choose(Some("a"), ""), Err(ImportError::Broken(why)) if why.contains("not in the image"))
        );
        assert!(change("a".into(), EntryType::Link, Some(b"../x".to_vec()), 0).is_err());
    }

    #[test]
    fn a_layer_with_more_names_than_the_memory_holds_is_refused() {
        let layer = tempfile::NamedTempFile::new().unwrap();
        let mut archive = tar::Builder::new(io::BufWriter::new(layer.as_file()));
        for number in 0..1000 {
            let (mut header, name) = (tar::Header::new_gnu(), format!("{number:03000}"));
            header.set_size(0);
            archive.append_data(&mut header, name, io::empty()).unwrap();
        }
        drop(archive);
        let apply =
            |budget| Files { memory: Allowance::of(budget), ..Files::default() }.apply(layer.path(), 0);
        assert!(apply(32 << 20).is_ok());
        assert!(matches!(apply(4 << 20), Err(ImportError::Memory(..))));
    }

    #[test]
    fn names_that_are_not_utf8_keep_their_bytes() {
        let name = Path::new(OsStr::from_bytes(b"m\xe4rz"));
        let entry =
            |path: &[u8], kind| change(inside(path).unwrap(), kind, Some(b"m\xe4rz".into()), 0).unwrap();
        assert_eq!(entry(b"m\xe4rz", FILE), Some(LayerChange::Add(name.into(), Node::File(0))));
        assert_eq!(entry(b".wh.m\xe4rz", FILE), Some(LayerChange::Remove(name.into())));
        assert_eq!(
            entry(b"l", EntryType::Symlink),
            Some(LayerChange::Add("l".into(), Node::Link(name.into())))
        );
    }
}
