//! The compiled code of the built-in images. A debug build takes longer to compile them than most
//! tests take, so they are compiled once, and each node starts with a copy of that cache, as a device does whose disk was
//! prepared from an image.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use sampan_images::Library;

use crate::cluster::{binary, program_as};
use crate::privileges::Privileges;

/// The cache of compiled code in a data directory.
const CACHE: &str = "images/compiled";

/// A data directory with the code. It outlives the run: sampan itself decides whether that code is still valid.
static PREPARED: LazyLock<PathBuf> = LazyLock::new(|| {
    // A cache belongs to one user, and `.ci/run` runs tests as two at the same time.
    if let Some(prepared) = std::env::var_os("SAMPAN_TEST_CODE") {
        return prepared.into();
    }
    let data_dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("shared-code");
    // Only one process compiles. A later one finds the code, and so replaces no file that the first is copying.
    let lock = fs::File::create(data_dir.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    let mut compile = program_as(Privileges::Ordinary, binary());
    let output = compile.args(["image", "compile", "--data-dir"]).arg(&data_dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    data_dir
});

/// Gives a data directory the code, unless it has a cache already.
pub(crate) fn copy_to(data_dir: &Path) {
    let cache = data_dir.join(CACHE);
    if !cache.exists() {
        copy_directory(&PREPARED.join(CACHE), &cache);
    }
}

fn copy_directory(from: &Path, to: &Path) {
    sampan_util::file::make_private_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let copy = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_directory(&entry.path(), &copy);
        } else {
            fs::copy(entry.path(), copy).unwrap();
        }
    }
}

#[test]
fn the_built_in_images_compile_and_need_no_registry() {
    let engines = fs::read_dir(PREPARED.join(CACHE).join("code")).unwrap();
    let compiled = engines.flat_map(|engine| fs::read_dir(engine.unwrap().path()).unwrap()).count();
    assert!(compiled >= Library::built_in().count(), "{compiled}");

    let data_dir = tempfile::tempdir().unwrap();
    copy_to(data_dir.path());
    let mut pull = program_as(Privileges::Ordinary, binary());
    let output =
        pull.args(["image", "pull", "sampan/toolbox", "--data-dir"]).arg(data_dir.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
