//! CPU profiles of running containers, as folded stacks: the text format that speedscope and flame graph tools read.
//!
//! A guest's stack can only be read while it calls the host or yields. It yields after a fixed amount of fuel, wherever it
//! is, so the stack is sampled there: each sample stands for the time that the guests have run since the last one. The time
//! for which the host works on the guests' calls is sampled in the same way, when a call returns. Waiting is left out.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_engine::engine::FUEL_YIELD_INTERVAL;
use wasmtime::{AsContext as _, CallHook, FrameInfo, StoreHookState, WasmBacktrace};

use super::Container;
use crate::account::heap::Owner;
use crate::account::time_ran;

/// The command that records a profile in any WebAssembly container.
pub(crate) const COMMAND: &str = "sampan-profile";
/// The frame that stands for the host's work.
const HOST: &str = "[host]";
/// The time for each sample.
const SAMPLE_PERIOD: Duration = Duration::from_millis(1);
/// The default duration of a recording.
const DEFAULT_SECONDS: u64 = 10;
/// The longest duration of a recording.
const MAX_SECONDS: u64 = 600;
/// How many times as often an instance yields that begins during a recording. Many serve one request, with little fuel.
const YIELD_FACTOR: u64 = 32;
/// The most bytes of distinct stacks; later ones are counted together.
const MAX_BYTES: usize = 2 << 20;

/// Why [`COMMAND`] has no profile to print.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProfileError {
    #[error("usage: {COMMAND} [SECONDS], from 1 to {MAX_SECONDS}")]
    Usage,
    #[error("a profile of this container is being recorded already")]
    AlreadyRecording,
    #[error("the container's guests did not run during the recording")]
    NoSamples,
}

/// The recording of a container, if there is one.
#[derive(Default)]
pub(crate) struct Profiler {
    is_recording: AtomicBool,
    recording: Mutex<Option<Box<Recording>>>,
}

#[derive(Default)]
struct Recording {
    /// The guests' time that no sample stands for yet.
    in_guests: Duration,
    /// The same for the time in their calls of the host.
    in_calls: Duration,
    /// The host's time while no guest had a stack, as during an asynchronous call.
    between_calls: Duration,
    /// The helpers' time that is part of no other count, because their call has begun earlier or has not returned yet.
    in_helpers: Duration,
    /// Microseconds by stack.
    stacks: HashMap<String, u128>,
    bytes: usize,
}

/// Ends a recording when it is dropped, also if its client has left.
struct RecordingGuard<'a>(&'a Profiler);

impl Drop for RecordingGuard<'_> {
    fn drop(&mut self) {
        self.0.recording.lock().take();
        self.0.is_recording.store(false, Relaxed);
    }
}

/// Runs [`COMMAND`] with its arguments; returns the profile.
///
/// # Errors
/// See [`ProfileError`].
pub(crate) async fn record(container: &Container, arguments: &[String]) -> Result<String, ProfileError> {
    let seconds = match arguments {
        [] => Some(DEFAULT_SECONDS),
        [seconds] => seconds.parse().ok().filter(|seconds| (1..=MAX_SECONDS).contains(seconds)),
        _ => None,
    };
    let seconds = seconds.ok_or(ProfileError::Usage)?;
    let profiler = &container.profiler;
    if profiler.is_recording.swap(true, Relaxed) {
        return Err(ProfileError::AlreadyRecording);
    }
    let _active = RecordingGuard(profiler);
    *profiler.recording.lock() = Some(Box::default());
    // A container that ends earlier ends the recording.
    let _ = tokio::time::timeout(Duration::from_secs(seconds), container.ended.cancelled()).await;
    let mut recording = profiler.recording.lock().take().unwrap_or_default();
    if let Some(time) = take_sample(&mut (recording.between_calls + recording.in_helpers)) {
        recording.add(HOST.to_owned(), time);
    }
    if recording.stacks.is_empty() {
        return Err(ProfileError::NoSamples);
    }
    Ok(recording.folded())
}

impl Recording {
    /// Counts a phase of a program that has ended.
    fn count(&mut self, phase: Phase, time: Duration) {
        match phase {
            Phase::Guest(_) => self.in_guests += time,
            Phase::Call(_) => self.in_calls += time,
            Phase::Returned(_) => self.between_calls += time,
        }
        if !matches!(phase, Phase::Guest(_)) {
            self.in_helpers = self.in_helpers.saturating_sub(time);
        }
    }

    fn add(&mut self, mut stack: String, time: Duration) {
        if !self.stacks.contains_key(&stack) {
            self.bytes += stack.len();
            if self.bytes > MAX_BYTES {
                stack = "[other stacks]".to_owned();
            }
        }
        *self.stacks.entry(stack).or_default() += time.as_micros();
    }

    fn folded(&self) -> String {
        let mut stacks: Vec<_> = self.stacks.iter().collect();
        stacks.sort_unstable();
        stacks.into_iter().map(|(stack, microseconds)| format!("{stack} {microseconds}\n")).collect()
    }
}

/// What an instance is to a profile.
#[derive(Clone, Copy)]
pub(crate) enum Subject {
    /// A program of the container, whose stacks are sampled.
    Program,
    /// A guest of the node's own that serves a program's call, such as SQLite. Its time is part of that call.
    Helper,
}

/// What an instance does between two transitions, and since when. The host may wait, so it is timed by [`time_ran`].
#[derive(Clone, Copy)]
enum Phase {
    Guest(Instant),
    /// The host works on a call of the guest.
    Call(Duration),
    /// The guest has returned to the host.
    Returned(Duration),
}

/// The profiler's part in one instance.
pub(crate) struct Sampler {
    container: Arc<Container>,
    subject: Subject,
    /// The fuel between two yields of the guest.
    yield_interval: u64,
    /// The fuel that the guest had at its last yield.
    fuel_at_yield: u64,
    /// `None` during a yield, and outside of a recording.
    phase: Option<Phase>,
}

impl Sampler {
    /// For an instance that begins with this fuel.
    pub(crate) fn new(container: &Arc<Container>, subject: Subject, fuel: u64) -> Self {
        let factor = if container.profiler.is_recording.load(Relaxed) { YIELD_FACTOR } else { 1 };
        let yield_interval = FUEL_YIELD_INTERVAL / factor;
        Self { container: container.clone(), subject, yield_interval, fuel_at_yield: fuel, phase: None }
    }

    /// The interval that the instance's store must have.
    pub(crate) fn yield_interval(&self) -> u64 {
        self.yield_interval
    }

    /// Called at each transition between guest and host.
    #[inline]
    pub(crate) fn observe<T>(&mut self, store: &StoreHookState<'_, T>, hook: CallHook) {
        let is_yield = matches!(hook, CallHook::CallingHost) && self.is_yield(store);
        let is_recording = self.container.profiler.is_recording.load(Relaxed);
        if is_recording || self.phase.is_some() {
            Owner::NODE.run(|| self.sample(store, hook, is_yield));
        }
    }

    /// Whether this call of the host is a yield. wasmtime reports both alike, so the fuel tells.
    #[inline]
    fn is_yield<T>(&mut self, store: &StoreHookState<'_, T>) -> bool {
        // This only fails in an engine without fuel.
        let fuel = store.as_context().get_fuel().unwrap_or(self.fuel_at_yield);
        let is_yield = self.fuel_at_yield.saturating_sub(fuel) >= self.yield_interval;
        if is_yield {
            self.fuel_at_yield = fuel;
        }
        is_yield
    }

    #[cold]
    fn sample<T>(&mut self, store: &StoreHookState<'_, T>, hook: CallHook, is_yield: bool) {
        let ended = self.phase.take().map(|phase| (phase, phase.elapsed()));
        let mut recording = self.container.profiler.recording.lock();
        let Some(recording) = recording.as_mut() else { return };
        let stack = || fold(WasmBacktrace::force_capture(store).frames());
        match (self.subject, ended) {
            (Subject::Helper, Some((Phase::Guest(_), time))) => recording.in_helpers += time,
            (_, None) | (Subject::Helper, Some(_)) => {}
            (Subject::Program, Some((phase, time))) => {
                recording.count(phase, time);
                if is_yield && let Some(time) = take_sample(&mut recording.in_guests) {
                    recording.add(stack(), time);
                }
                if matches!(hook, CallHook::ReturningFromHost)
                    && let Some(time) = take_sample(&mut recording.in_calls)
                {
                    recording.add(format!("{};{HOST}", stack()), time);
                }
            }
        }
        self.phase = match hook {
            CallHook::CallingWasm | CallHook::ReturningFromHost => Some(Phase::Guest(Instant::now())),
            CallHook::CallingHost if is_yield => None,
            CallHook::CallingHost => Some(Phase::Call(time_ran())),
            CallHook::ReturningFromWasm => Some(Phase::Returned(time_ran())),
        };
    }
}

impl Phase {
    fn elapsed(self) -> Duration {
        match self {
            Self::Guest(since) => since.elapsed(),
            Self::Call(since) | Self::Returned(since) => time_ran().saturating_sub(since),
        }
    }
}

/// Takes the time that no sample stands for yet, if that is enough for one.
fn take_sample(unsampled: &mut Duration) -> Option<Duration> {
    (*unsampled >= SAMPLE_PERIOD).then(|| std::mem::take(unsampled))
}

/// The frames' names from the root on, separated by semicolons.
fn fold(frames: &[FrameInfo]) -> String {
    let names = frames.iter().rev().map(|frame| {
        let mut name = String::new();
        // Writing to a String cannot fail.
        let _ = match frame.func_name() {
            Some(symbol) => wasmtime_environ::demangle_function_name(&mut name, symbol),
            None => write!(name, "function {}", frame.func_index()),
        };
        name.replace(|character: char| character == ';' || character.is_control(), ",")
    });
    names.collect::<Vec<_>>().join(";")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_stacks_are_added_up_and_distinct_ones_are_limited() {
        let mut recording = Recording::default();
        for stack in ["main;work", "main", "main;work", &"x".repeat(MAX_BYTES)] {
            recording.add(stack.to_owned(), SAMPLE_PERIOD);
        }
        assert_eq!(recording.folded(), "[other stacks] 1000\nmain 1000\nmain;work 2000\n");
    }
}
