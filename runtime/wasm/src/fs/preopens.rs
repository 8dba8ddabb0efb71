//! Opens the directories from which guests and the node resolve a container's paths.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::handle::{Base, Handle, Place};
use super::tree::{Directory, Source, Tree, open_volume, with_path};

/// The name of the preopened directory that stands for the working directory.
const WORKING_DIRECTORY: &str = ".";

impl Tree {
    /// How many descriptors the result of [`Self::open_preopens`] has at most.
    pub(crate) fn preopen_count(&self) -> usize {
        let mounted = self.mounts.iter().filter(|mount| mount.preopen.is_some()).count();
        1 + mounted + usize::from(self.has_working_directory())
    }

    /// Opens the directories that a guest gets at its start, with their names. Blocking, unless all volumes are local.
    ///
    /// Any of them leads to the whole tree. Guests get each volume all the same, because some look for one by its name.
    ///
    /// # Errors
    /// When one cannot be opened; the error names it.
    pub(crate) fn open_preopens(self: &Arc<Self>) -> io::Result<Vec<(String, Handle)>> {
        let root = self.open_root()?;
        let working_directory = self.has_working_directory().then(|| {
            let directory =
                Directory { file: root.file.clone(), volume: self.root.clone(), path: "/".into() };
            (WORKING_DIRECTORY.to_owned(), self.handle(directory, Base::WorkingDirectory))
        });
        let mut preopens = vec![("/".to_owned(), root)];
        for mount in &self.mounts {
            if let (Some(name), Source::Directory(volume)) = (&mount.preopen, &mount.source) {
                let directory =
                    open_volume(&mount.path, volume).map_err(|error| with_path(&mount.path, &error))?;
                preopens.push((name.clone(), self.handle(directory, Base::Itself)));
            }
        }
        // wasi-libc takes `.` and `/` for the same name, and uses the last of them. Languages that know their working
        // directory look for `/`.
        preopens.extend(working_directory);
        Ok(preopens)
    }

    /// Opens the root directory. Blocking.
    ///
    /// # Errors
    /// When it has been removed.
    pub(crate) fn open_root(self: &Arc<Self>) -> io::Result<Handle> {
        Ok(self.handle(open_volume(Path::new("/"), &self.root)?, Base::Itself))
    }

    fn has_working_directory(&self) -> bool {
        self.working_directory != Path::new("/")
    }

    fn handle(self: &Arc<Self>, directory: Directory, base: Base) -> Handle {
        let place = Place { tree: self.clone(), path: directory.path, base };
        Handle::of_mount(directory.volume, directory.file, place)
    }
}
