//! The topics in which this poller may have left a retained message. The list is kept in the data directory, so that a
//! device that leaves the map while the poller is down is cleared at the broker too.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use sampan_guest::mirrored;
use sampan_guest::problems::{Cause, Problem};

pub(crate) struct RetainedTopics {
    path: PathBuf,
    current: BTreeSet<String>,
    /// Those of earlier maps, until the outbox has the messages that clear them.
    obsolete: BTreeSet<String>,
    is_saved: bool,
    /// `DataLost` if the list of earlier runs could not be read.
    pub loss: Option<Problem>,
}

impl RetainedTopics {
    /// Reads the list. Topics that do not begin with `prefix` are forgotten: the broker may no longer let the poller publish
    /// there, and another poller may have taken them over.
    pub fn open(data: &Path, prefix: &str) -> Self {
        let path = data.join("retained.json");
        let mut loss = None;
        let mut current = read(&path).unwrap_or_else(|error| {
            let message = format!(
                "failed to read {}, so the retained messages of devices that were removed before this start stay: \
                 {error}; clear them at the broker, and check the disk of the volume",
                path.display()
            );
            log::warn!("{message}");
            loss = Some(Problem::new("DataLost", Cause::Other, message));
            BTreeSet::new()
        });
        current.retain(|topic| topic.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('/')));
        Self { path, current, obsolete: BTreeSet::new(), is_saved: true, loss }
    }

    /// Takes the topics of a new map, and returns those that are to be cleared.
    pub fn replace(&mut self, topics: BTreeSet<String>) -> BTreeSet<String> {
        self.obsolete.append(&mut self.current);
        self.obsolete.retain(|topic| !topics.contains(topic));
        self.current = topics;
        self.is_saved = false;
        if let Err(error) = self.save() {
            log::warn!("failed to save {}: {error}", self.path.display());
        }
        self.obsolete.clone()
    }

    /// The outbox has taken the messages that clear the obsolete topics.
    pub fn cleared(&mut self) {
        if !self.obsolete.is_empty() {
            self.obsolete.clear();
            self.is_saved = false;
        }
    }

    /// Writes the list if it has changed.
    pub fn save(&mut self) -> io::Result<()> {
        if !self.is_saved {
            let topics: Vec<_> = self.current.union(&self.obsolete).collect();
            mirrored::write(&self.path, &serde_json::to_vec(&topics)?)?;
            self.is_saved = true;
        }
        Ok(())
    }
}

fn read(path: &Path) -> io::Result<BTreeSet<String>> {
    let Some(bytes) = mirrored::read(path)? else { return Ok(BTreeSet::new()) };
    let mut topics: BTreeSet<String> = serde_json::from_slice(&bytes)?;
    // The outbox would refuse a damaged topic, and with it the readings of the same turn.
    topics.retain(|topic| crate::settings::is_topic(topic));
    Ok(topics)
}
