//! Collects the parts of a scheduled backup that are missing or in doubt, and writes its mark.

use std::sync::{Arc, OnceLock};

use futures::{StreamExt as _, TryStreamExt as _};

use super::catalog::write_mark;
use crate::{Location, Parts, Piece};

/// The parts of one backup that are missing or in doubt.
#[derive(Default)]
pub(super) struct Flaws {
    /// The backup, once its revision is known.
    pub(super) backup: OnceLock<Location>,
    pub(super) found: parking_lot::Mutex<Vec<Flaw>>,
}

pub(super) struct Flaw {
    pub(super) part: String,
    pub(super) why: String,
    is_missing: bool,
}

impl Flaw {
    /// What a backup lacks by it: a sound copy of the part, and perhaps any copy. The last one of each must stay.
    fn lacks(&self) -> Vec<String> {
        let any = self.is_missing.then(|| self.part.clone());
        [format!("{}\nsound", self.part)].into_iter().chain(any).collect()
    }
}

impl Flaws {
    /// Collects them as the parts pass, and writes the backup's mark after the last one.
    pub(super) fn follow(self: Arc<Self>, parts: Parts) -> Parts {
        let flaws = Arc::clone(&self);
        let mut current = String::new();
        let collect = move |piece: &Piece| match piece {
            Piece::Begin(description) => {
                let name = description.split(|byte| *byte == b'\n').next().unwrap_or_default();
                current = String::from_utf8_lossy(name).into_owned();
            }
            Piece::Failure(why) => {
                flaws.found.lock().push(Flaw { part: current.clone(), why: why.clone(), is_missing: true })
            }
            Piece::Doubt(why) => {
                flaws.found.lock().push(Flaw { part: current.clone(), why: why.clone(), is_missing: false })
            }
            Piece::Data(_) | Piece::End => {}
        };
        let mark = async move {
            let names: Vec<String> = self.found.lock().iter().flat_map(Flaw::lacks).collect();
            match self.backup.get() {
                Some(backup) if !names.is_empty() => write_mark(backup, &names).await.err().map(Err),
                _ => None,
            }
        };
        parts.inspect_ok(collect).chain(futures::stream::once(mark).filter_map(std::future::ready)).boxed()
    }
}
