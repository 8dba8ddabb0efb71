//! The portable side. The functions are documented where they are declared, in the parent module.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::LazyLock;

/// The path is determined once, while the file is most likely still this program.
pub(super) fn own_program() -> PathBuf {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
        std::env::current_exe().unwrap_or_else(|_| {
            let name = std::env::args_os().next().unwrap_or_default();
            find_program(&name, &std::env::var_os("PATH").unwrap_or_default())
        })
    });
    PROGRAM.clone()
}

/// The file that a shell starts for a name; the name itself if there is none, so that errors show it.
fn find_program(name: &OsStr, search_path: &OsStr) -> PathBuf {
    let is_program = |path: &PathBuf| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let found = if name.as_encoded_bytes().contains(&b'/') {
        Some(name.into())
    } else {
        std::env::split_paths(search_path).map(|directory| directory.join(name)).find(is_program)
    };
    found.and_then(|path| std::path::absolute(path).ok()).unwrap_or_else(|| name.into())
}

/// The kernel makes its own choice. The compiler ends itself when memory runs short.
pub(super) fn prefer_for_oom_kill() {}

/// Without a [`descriptor_path`], code is copied into memory, which every file system allows.
pub(super) fn loadable(code: File) -> io::Result<File> {
    Ok(code)
}

pub(super) fn descriptor_path(_: &File) -> Option<PathBuf> {
    None
}

pub(super) fn has_page_scan() -> bool {
    false
}

pub(super) fn page_out(_: &mut [u8]) {}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};

    use super::*;

    #[test]
    fn a_program_is_found_as_a_shell_finds_it() {
        let root = tempfile::tempdir().unwrap();
        let directories = ["missing", "text", "first", "second"].map(|name| root.path().join(name));
        for (directory, mode) in directories[1..].iter().zip([0o644, 0o755, 0o755]) {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join("sampan"), "").unwrap();
            fs::set_permissions(directory.join("sampan"), Permissions::from_mode(mode)).unwrap();
        }
        let search_path = std::env::join_paths(&directories).unwrap();
        for (name, expected) in [
            ("sampan", directories[2].join("sampan")),
            ("./sampan", std::env::current_dir().unwrap().join("sampan")),
            ("/opt/sampan", "/opt/sampan".into()),
            ("other", "other".into()),
        ] {
            assert_eq!(find_program(name.as_ref(), &search_path), expected);
        }
    }
}
