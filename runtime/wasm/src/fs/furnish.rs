//! The directories and files that the toolbox's scripts expect, and that images of WebAssembly programs lack. The node
//! creates them, so that a script which writes nothing leaves its root directory unchanged. Blocking.

use std::path::Path;

use super::Tree;
use super::builder::{own_directory, write_new_file};

const DIRECTORIES: [&str; 6] = ["/home", "/mnt", "/root", "/run", "/var/log", "/var/tmp"];
const FILES_OF_ETC: [(&str, &str); 2] = [
    ("passwd", "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n"),
    ("group", "root:x:0:\nnobody:x:65534:\n"),
];

/// Adds what is missing to the container's own root directory, and nothing to volumes. Most scripts run without it, so a
/// failure is no error.
pub(super) fn furnish(tree: &Tree) {
    for path in DIRECTORIES {
        own_directory(tree, Path::new(path));
    }
    if let Some(etc) = own_directory(tree, Path::new("/etc")) {
        for (name, text) in FILES_OF_ETC {
            drop(write_new_file(&etc, name, text));
        }
    }
}
