//! The only place that loads native code into the process. wasmtime checks that the code was compiled
//! for this engine, but not that it is unchanged.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::AsRawFd as _;

use rustix::fs::{Advice, MemfdFlags, SealFlags, StatVfsMountFlags};
use rustix::io::Errno;
use wasmtime::component::Component;
use wasmtime::{Engine, Module};

use super::{ArtifactKind, Flavor};

/// A file of compiled code whose authentication code has been checked through this descriptor.
pub(super) struct Verified(File);

/// A file with the same content whose pages may be mapped as code: `code` itself, unless its file system is mounted
/// `noexec`. Then it is a sealed copy in memory, which all instances share and which is freed with its last mapping.
///
/// # Errors
/// Those of the file system, and when there is no memory for the copy.
pub(super) fn executable(code: File) -> io::Result<File> {
    if rustix::fs::fstatvfs(&code)?.f_flag.contains(StatVfsMountFlags::NOEXEC) {
        sealed_copy(code)
    } else {
        Ok(code)
    }
}

/// A copy in memory that nobody can change, positioned at its start.
fn sealed_copy(mut code: File) -> io::Result<File> {
    let create = |flags| {
        rustix::fs::memfd_create("sampan-code", flags | MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)
    };
    // The flag forbids `execve`, not mappings. `vm.memfd_noexec` may require it; Linux before 6.3 does not know it.
    let mut copy = File::from(match create(MemfdFlags::NOEXEC_SEAL) {
        Err(Errno::INVAL) => create(MemfdFlags::empty())?,
        created => created?,
    });
    io::copy(&mut code, &mut copy)?;
    rustix::fs::fcntl_add_seals(
        &copy,
        SealFlags::WRITE | SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL,
    )?;
    // The original's pages are not read again. This is only advice, so its failure does not matter.
    let _ = rustix::fs::fadvise(&code, 0, None, Advice::DontNeed);
    copy.rewind()?;
    Ok(copy)
}

impl Verified {
    /// Marks a file as verified. Only the cache calls this, after it has checked the code's authenticity
    /// or got it from a trusted source; files of the cache are never written after that.
    pub(super) fn vouch(file: File) -> Self {
        Self(file)
    }

    /// Copies the code.
    pub(super) fn copy_to(mut self, output: &mut File) -> io::Result<u64> {
        io::copy(&mut self.0, output)
    }

    /// Maps the code into memory.
    ///
    /// # Errors
    /// When it was not compiled for this engine.
    #[allow(
        unsafe_code,
        reason = "mapped code cannot be checked by the engine; the caller has vouched for it"
    )]
    pub(super) fn load(&self, engine: &Engine, flavor: Flavor) -> wasmtime::Result<ArtifactKind> {
        // Components can only be mapped by path. This path refers to the descriptor that was
        // checked, even if the file in the cache has been replaced since.
        let path = format!("/proc/self/fd/{}", self.0.as_raw_fd());
        // SAFETY: the file has the compiler's output, unchanged (see `vouch`), and stays so:
        // it is sealed, or in a directory of our own and removed, never written, while it is mapped.
        unsafe {
            match flavor {
                Flavor::CoreP1 => {
                    Module::deserialize_open_file(engine, self.0.try_clone()?).map(ArtifactKind::CoreCommand)
                }
                Flavor::HttpP2 | Flavor::HttpP3 | Flavor::CommandP2 | Flavor::CommandP3 | Flavor::Reactor => {
                    Component::deserialize_file(engine, path).map(ArtifactKind::Component)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_copy_in_memory_cannot_be_changed_and_its_code_runs() {
        let engine = Engine::default();
        let module = wat::parse_str(r#"(module (func (export "f") (result i32) i32.const 7))"#).unwrap();
        let mut original = tempfile::tempfile().unwrap();
        original.write_all(&engine.precompile_module(&module).unwrap()).unwrap();
        original.rewind().unwrap();
        let mut copy = sealed_copy(original.try_clone().unwrap()).unwrap();
        assert!(copy.write_all(b"x").is_err() && copy.set_len(0).is_err());
        original.set_len(0).unwrap();
        let ArtifactKind::CoreCommand(module) = Verified::vouch(copy).load(&engine, Flavor::CoreP1).unwrap()
        else {
            panic!("not a core module");
        };
        let mut store = wasmtime::Store::new(&engine, ());
        let instance = wasmtime::Instance::new(&mut store, &module, &[]).unwrap();
        assert_eq!(
            instance.get_typed_func::<(), i32>(&mut store, "f").unwrap().call(&mut store, ()).unwrap(),
            7
        );
    }
}
