//! The path of a data directory that may be missing: where it leads, and the name of records about it.

use std::path::{Component, Path, PathBuf};

use sha2::{Digest as _, Sha256};

/// How many symbolic links are followed, as in the kernel.
const MAX_LINKS: usize = 40;

/// The places through which an absolute path leads on the machine with this root: each symbolic link, and last the
/// directory itself. Unlike `canonicalize`, this follows a link whose target is missing.
pub fn resolve_links(root: &Path, path: &Path) -> Vec<PathBuf> {
    let (mut paths, mut rest) = (Vec::new(), path.to_owned());
    let mut at = PathBuf::from("/");
    loop {
        let mut components = rest.components();
        let Some(component) = components.next() else { break };
        let mut after = components.as_path().to_owned();
        match component {
            Component::RootDir | Component::Prefix(_) => at = PathBuf::from("/"),
            Component::CurDir => {}
            Component::ParentDir => {
                at.pop();
            }
            Component::Normal(name) => {
                let next = at.join(name);
                match std::fs::read_link(root.join(next.strip_prefix("/").unwrap_or(&next))) {
                    Ok(target) if paths.len() < MAX_LINKS => {
                        paths.push(next);
                        after = target.join(after);
                    }
                    _ => at = next,
                }
            }
        }
        rest = after;
    }
    paths.push(at);
    paths
}

/// A file name that stands for a data directory.
pub(crate) fn record_name(data_dir: &Path) -> String {
    let plain: PathBuf = data_dir.components().collect();
    sampan_util::hex::encode(Sha256::digest(plain.as_os_str().as_encoded_bytes()).split_at(8).0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_followed_although_their_targets_are_missing() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("var/lib")).unwrap();
        for (link, target) in
            [("var/lib/sampan", "../../data/sampan"), ("data", "/mnt/ssd"), ("loop", "loop")]
        {
            std::os::unix::fs::symlink(target, root.path().join(link)).unwrap();
        }
        let expected = ["/var/lib/sampan", "/data", "/mnt/ssd/sampan/storage"].map(PathBuf::from);
        assert_eq!(resolve_links(root.path(), Path::new("/var/lib/sampan/storage")), expected);
        assert_eq!(resolve_links(root.path(), Path::new("/loop")).len(), MAX_LINKS + 1);
    }
}
