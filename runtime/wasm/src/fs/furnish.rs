//! The directories and files that the toolbox's scripts expect, and that images of WebAssembly programs lack. The node
//! creates them, so that a script which writes nothing leaves its root directory unchanged. Blocking.

use std::io;
use std::path::Path;

use super::MaterialisedFiles;
use super::inside;
use super::materialise::create_directory;

const DIRECTORIES: [&str; 6] = ["/home", "/mnt", "/root", "/run", "/var/log", "/var/tmp"];
const FILES: [(&str, &str); 2] = [
    ("/etc/passwd", "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n"),
    ("/etc/group", "root:x:0:\nnobody:x:65534:\n"),
];

/// Adds what is missing to the private directory `own`, and nothing to volumes. Most scripts run without it, so a failure
/// is no error.
pub(crate) fn furnish(files: &MaterialisedFiles, own: &Path) {
    let Ok(own) = own.canonicalize() else { return };
    let is_own =
        |path: &Path| inside::locate(files, path).is_ok_and(|(mount, _)| mount.host.starts_with(&own));
    for path in DIRECTORIES.map(Path::new).into_iter().filter(|path| is_own(path)) {
        drop(create_directory(files, path, &own));
    }
    for (path, text) in FILES.into_iter().filter(|(path, _)| is_own(path.as_ref())) {
        drop(create_file(files, path.as_ref(), text));
    }
}

fn create_file(files: &MaterialisedFiles, path: &Path, text: &str) -> io::Result<()> {
    let (mount, rest) = inside::locate(files, path)?;
    let mut options = cap_primitives::fs::OpenOptions::new();
    let mut file = cap_primitives::fs::open(&mount.open()?, rest, options.write(true).create_new(true))?;
    io::Write::write_all(&mut file, text.as_bytes())
}
