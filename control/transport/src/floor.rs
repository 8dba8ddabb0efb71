//! The time floor, kept in a file: one line, the newest proven time in seconds since 1970. Written at
//! most about once a day, because flash wears, and by rename, so that it is never half there.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use sampan_util::kept;

use crate::clock::{BUILT, Clock, PeerTime, PeerTimes, SKEW_TOLERANCE, Skew};
use crate::error::TransportError;

/// The floor in the file may be off by this much.
const WRITE_EVERY: Duration = Duration::from_secs(86_400);
/// A clock that starts behind the floor by less has probably been restored from a file, as boards without a battery do.
/// A floor that is wrong by less does not make certificates expire: they are renewed four months before their end.
const STALE: Duration = Duration::from_secs(90 * 86_400);
/// Later times than the end of the year 9999 are invalid.
const LAST: u64 = 253_402_300_799;

/// The system's clock with a floor that survives restarts.
pub struct FloorFile {
    path: PathBuf,
    system: Box<dyn Fn() -> SystemTime + Send + Sync>,
    state: Mutex<State>,
    /// What is in the file; held while it is written.
    written: Mutex<SystemTime>,
}

struct State {
    /// Proven at `at`; time has passed since.
    proven: SystemTime,
    at: Instant,
    witnesses: PeerTimes,
    /// Whether a clock has reached the floor since it was read from the file.
    is_confirmed: bool,
}

impl State {
    /// The floor, which is lowered first if no clock supports it any more. `now` is the system's clock.
    fn floor(&mut self, now: SystemTime) -> SystemTime {
        let at = Instant::now();
        let floor = self.proven.checked_add(at.saturating_duration_since(self.at)).unwrap_or(self.proven);
        let newest = self.witnesses.newest(now, at);
        let ahead = floor.duration_since(newest).unwrap_or_default();
        self.is_confirmed |= ahead <= SKEW_TOLERANCE;
        let tolerance = if self.is_confirmed { SKEW_TOLERANCE } else { STALE };
        if now < UNIX_EPOCH + BUILT || ahead <= tolerance {
            return floor;
        }
        (self.proven, self.at) = (newest, at);
        newest
    }

    fn hear(&mut self, peer_time: &PeerTime, now: SystemTime) {
        let at = Instant::now();
        let proven = self.witnesses.hear(peer_time, now, at);
        if proven > self.floor(now) {
            (self.proven, self.at) = (proven, at);
        }
    }
}

impl FloorFile {
    /// Opens the floor kept at `path`; a missing file is written when there is something to write. An
    /// invalid one is reported and written anew.
    ///
    /// # Errors
    /// When the file is there and cannot be read.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, TransportError> {
        Self::with_system(path, SystemTime::now)
    }

    /// As [`FloorFile::open`], with another system clock.
    ///
    /// # Errors
    /// As [`FloorFile::open`].
    pub fn with_system(
        path: impl Into<PathBuf>,
        system: impl Fn() -> SystemTime + Send + Sync + 'static,
    ) -> Result<Self, TransportError> {
        let path = path.into();
        let written = read(&path)
            .map_err(|source| TransportError::Floor { path: path.display().to_string(), source })?
            .unwrap_or(UNIX_EPOCH);
        let state = State {
            proven: written.max(UNIX_EPOCH + BUILT),
            at: Instant::now(),
            witnesses: PeerTimes::default(),
            is_confirmed: false,
        };
        // A first write is due a day after the build, not for the build's own date.
        let written = written.max(UNIX_EPOCH + BUILT);
        Ok(Self { path, system: Box::new(system), state: Mutex::new(state), written: Mutex::new(written) })
    }

    /// Replaces the times that servers stated when they connected, which are outdated once their clocks are set. May
    /// write to disk.
    pub fn replace_peer_times(&self, peer_times: &[PeerTime]) {
        let (now, at) = (self.now(), Instant::now());
        let mut witnesses = PeerTimes::default();
        let proven = peer_times.iter().map(|peer_time| witnesses.hear(peer_time, now, at)).max();
        {
            let mut state = self.state.lock();
            state.witnesses = witnesses;
            if let Some(proven) = proven.filter(|proven| *proven > state.floor(now)) {
                (state.proven, state.at) = (proven, at);
            }
        }
        self.persist();
    }
}

impl Clock for FloorFile {
    fn now(&self) -> SystemTime {
        (self.system)()
    }

    fn floor(&self) -> SystemTime {
        let now = self.now();
        self.state.lock().floor(now)
    }

    fn observe(&self, peer_time: &PeerTime) {
        let now = self.now();
        self.state.lock().hear(peer_time, now);
        self.persist();
    }

    fn likely(&self) -> SystemTime {
        let now = self.now();
        let mut state = self.state.lock();
        state.witnesses.likely(now, Instant::now()).max(state.floor(now))
    }

    fn clock_skew(&self) -> Option<Skew> {
        let now = self.now();
        self.state.lock().witnesses.skew(now, Instant::now())
    }

    fn persist(&self) {
        let mut written = self.written.lock();
        let floor = self.floor();
        if floor.duration_since(*written).unwrap_or_else(|behind| behind.duration()) >= WRITE_EVERY {
            match write(&self.path, floor) {
                Ok(()) => *written = floor,
                Err(error) => tracing::warn!(
                    path = %self.path.display(),
                    error = &error as &dyn std::error::Error,
                    "failed to write the time floor"
                ),
            }
        }
    }
}

fn read(path: &Path) -> io::Result<Option<SystemTime>> {
    let Some(bytes) = kept::read(path)? else { return Ok(None) };
    let seconds = kept::from_json::<u64>(&bytes).ok();
    match seconds.filter(|seconds| *seconds <= LAST) {
        Some(seconds) => Ok(Some(UNIX_EPOCH + Duration::from_secs(seconds))),
        None => {
            kept::repaired(path, "it is not a valid timestamp");
            Ok(None)
        }
    }
}

fn write(path: &Path, floor: SystemTime) -> io::Result<()> {
    let seconds = floor.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    kept::write_json(path, &seconds)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::identity::{KeyId, Role};

    const DAY: Duration = Duration::from_secs(86_400);

    fn built() -> SystemTime {
        UNIX_EPOCH + BUILT
    }

    fn server(time: SystemTime) -> PeerTime {
        PeerTime { key: KeyId([1; 32]), role: Role::Server, time }
    }

    /// A clock in `dir` whose system says `now`.
    fn clock(dir: &Path, now: SystemTime) -> FloorFile {
        FloorFile::with_system(dir.join("floor"), move || now).unwrap()
    }

    #[test]
    fn the_floor_survives_and_holds_against_a_clock_that_is_not_set() {
        let dir = tempfile::tempdir().unwrap();
        let future = built() + 400 * DAY;
        let first = clock(dir.path(), future);
        assert!(first.floor() >= built() && first.floor() < built() + DAY);
        first.observe(&server(future));
        assert!(first.floor() >= future);
        first.observe(&server(built()));
        assert!(first.floor() >= future);
        drop(first);
        // The battery is empty now.
        let second = clock(dir.path(), UNIX_EPOCH);
        assert!(second.floor() >= future && second.best() >= future);
        second.observe(&server(UNIX_EPOCH));
        assert!(second.floor() >= future);
    }

    #[test]
    fn it_is_written_only_when_a_day_has_been_proven() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("floor");
        let clock = clock(dir.path(), built() + 1000 * DAY);
        clock.observe(&server(built() + DAY / 2));
        assert!(!path.exists());
        clock.observe(&server(built() + 2 * DAY));
        let text = fs::read_to_string(&path).unwrap();
        clock.observe(&server(built() + 2 * DAY + DAY / 2));
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        clock.observe(&server(built() + 4 * DAY));
        assert_ne!(fs::read_to_string(&path).unwrap(), text);
    }

    #[test]
    fn a_damaged_floor_starts_anew_and_an_unreadable_one_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        for text in ["", "yesterday", "-5", "99999999999999999", "\u{fffd}"] {
            fs::write(dir.path().join("floor"), text).unwrap();
            assert!(clock(dir.path(), UNIX_EPOCH).floor() < built() + DAY, "{text}");
        }
        let error = FloorFile::open(dir.path()).err().unwrap().to_string();
        assert!(error.starts_with("cannot read the time floor"), "{error}");
    }

    #[test]
    fn skew_is_reported_until_the_clock_is_corrected() {
        let dir = tempfile::tempdir().unwrap();
        let now = std::sync::Arc::new(Mutex::new(UNIX_EPOCH));
        let system = std::sync::Arc::clone(&now);
        let clock = FloorFile::with_system(dir.path().join("floor"), move || *system.lock()).unwrap();
        assert_eq!(clock.clock_skew(), None);
        clock.observe(&server(built()));
        assert!(matches!(clock.clock_skew(), Some(Skew::Behind(by)) if by >= BUILT));
        *now.lock() = built();
        assert_eq!(clock.clock_skew(), None);
    }

    #[test]
    fn a_floor_that_wrong_clocks_have_raised_falls_when_all_are_corrected() {
        let dir = tempfile::tempdir().unwrap();
        let (right, wrong) = (built() + 50 * DAY, built() + 7000 * DAY);
        let now = std::sync::Arc::new(Mutex::new(wrong));
        let system = std::sync::Arc::clone(&now);
        let running = FloorFile::with_system(dir.path().join("floor"), move || *system.lock()).unwrap();
        running.observe(&server(wrong));
        assert!(clock(dir.path(), right).likely() < right + DAY, "a restart with the right time");
        *now.lock() = right;
        assert!(running.floor() >= wrong, "our clock alone does not decide");
        running.replace_peer_times(&[server(right)]);
        assert!(running.likely() < right + DAY && running.clock_skew().is_none());
        let floor = clock(dir.path(), UNIX_EPOCH).floor();
        assert!(floor >= right && floor < right + DAY, "the file has the lower floor");
    }

    #[test]
    fn a_clock_that_starts_at_a_saved_time_does_not_lower_the_floor() {
        let dir = tempfile::tempdir().unwrap();
        let (right, saved) = (built() + 400 * DAY, built() + 380 * DAY);
        clock(dir.path(), right).observe(&server(right));
        let restarted = clock(dir.path(), saved);
        assert!(restarted.floor() >= right);
        restarted.observe(&server(saved));
        assert!(restarted.floor() >= right, "the other machines have lost their power too");
    }
}
