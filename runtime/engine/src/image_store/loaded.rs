//! Images that are loaded into memory: each once for all its containers, as long as
//! a container uses it. The last few stay a little longer.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::artifact::Artifact;
use crate::engine::Tier;
use sampan_images::Digest;

/// How many images stay loaded that no container uses.
const MAX_UNUSED: usize = 4;

#[derive(Default)]
struct Tables {
    all: HashMap<Digest, Weak<Artifact>>,
    recent: VecDeque<(Digest, Arc<Artifact>)>,
}

/// The loaded images, by ID.
#[derive(Default)]
pub(crate) struct LoadedImages(Mutex<Tables>);

impl LoadedImages {
    /// An image if it is loaded.
    pub(crate) fn get(&self, id: &Digest) -> Option<Arc<Artifact>> {
        self.0.lock().all.get(id).and_then(Weak::upgrade)
    }

    /// Adds an image, or returns the one that is loaded already, unless that has baseline code.
    pub(crate) fn insert(&self, id: Digest, artifact: Artifact) -> Arc<Artifact> {
        let mut tables = self.0.lock();
        let known = tables.all.get(&id).and_then(Weak::upgrade);
        let known = known.filter(|known| known.tier() == Tier::Optimised);
        let artifact = known.unwrap_or_else(|| Arc::new(artifact));
        tables.all.retain(|_, known| known.strong_count() > 0);
        tables.all.insert(id, Arc::downgrade(&artifact));
        tables.recent.retain(|(other, _)| *other != id);
        tables.recent.push_back((id, artifact.clone()));
        if tables.recent.len() > MAX_UNUSED {
            tables.recent.pop_front();
        }
        artifact
    }

    /// Drops images that the node no longer has.
    pub(crate) fn retain(&self, stored: impl Fn(&Digest) -> bool) {
        self.0.lock().recent.retain(|(id, _)| stored(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::artifact::ArtifactKind;
    use sampan_images::{Flavor, ImageConfig};

    fn artifact() -> Artifact {
        let engine =
            wasmtime::Engine::new(&crate::engine::config(crate::engine::EngineClass::Command)).unwrap();
        let module = wasmtime::Module::new(&engine, b"\0asm\x01\0\0\0").unwrap();
        Artifact::new(ArtifactKind::CoreCommand(module), Flavor::CoreP1, ImageConfig::default())
    }

    #[test]
    fn an_image_stays_loaded_while_it_is_used_or_recent() {
        let loaded = LoadedImages::default();
        let ids: Vec<_> = (0..=MAX_UNUSED).map(|n| Digest::of(n.to_string().as_bytes())).collect();
        let first = loaded.insert(ids[0], artifact());
        assert!(Arc::ptr_eq(&first, &loaded.insert(ids[0], artifact())));
        for id in &ids[1..] {
            drop(loaded.insert(*id, artifact()));
        }
        assert!(loaded.get(&ids[0]).is_some(), "still in use");
        drop(first);
        assert!(loaded.get(&ids[0]).is_none());
        assert!(loaded.get(&ids[1]).is_some(), "recent");
        loaded.retain(|id| *id != ids[1]);
        assert!(loaded.get(&ids[1]).is_none());
    }
}
