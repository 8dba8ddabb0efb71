//! A version that has failed to load: whose fault that is, when it is tried again, and the problem that it makes.

use std::time::{Duration, Instant};

use sampan_guest::problems::{Cause, Problem};

use crate::source;

/// The shortest and the longest pause before loading is tried again.
const FIRST_PAUSE: Duration = Duration::from_secs(4);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// Why a version has failed to load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blame {
    /// Its files alone, so another attempt would fail too.
    Files,
    /// Its files, or something that can change without an edit: the configuration, a store, a port, a response.
    Surroundings,
    /// A server that its top level needs is away.
    Peer,
}

pub struct Refusal {
    pub blame: Blame,
    /// Of the files, if they could be read.
    pub checksum: Option<u32>,
    pub retry_at: Instant,
    /// Whether the files have changed since.
    pub is_outdated: bool,
    summary: String,
    pause: Duration,
}

impl Refusal {
    /// `earlier` is the refusal of the attempt before.
    pub fn new(earlier: Option<Self>, why: &str, blame: Blame, checksum: Option<u32>, now: Instant) -> Self {
        let (summary, pause) = match earlier {
            // The script's error may contain the time, and each new message would be written to the API.
            Some(earlier) if !earlier.is_outdated && earlier.blame == blame => {
                (earlier.summary, LONGEST_PAUSE.min(earlier.pause * 2))
            }
            _ if blame == Blame::Files => (source::summarize(why), LONGEST_PAUSE),
            _ => (source::summarize(why), FIRST_PAUSE),
        };
        Self { blame, checksum, retry_at: now + pause, is_outdated: false, summary, pause }
    }

    /// `what` begins the message.
    pub fn problem(&self, what: &str) -> Problem {
        let summary = &self.summary;
        if self.blame == Blame::Peer {
            let cure =
                "it is tried again until the server responds; check the address that its top level fetches";
            return Problem::new("PeerUnreachable", Cause::Peer, format!("{what}: {summary}; {cure}"));
        }
        let message =
            format!("{what}: {summary}; correct the script's ConfigMap, or the setting that it needs");
        Problem::new("InvalidConfiguration", Cause::Settings, message)
    }
}
