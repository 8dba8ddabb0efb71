//! Gives free heap memory and pages of program code back to the kernel once the process is idle; heap memory also
//! once a minute if it never is.
//!
//! At each page fault in the program's file the kernel maps the 64 KiB around it. Most of the code that
//! starting a cluster touches never runs again, yet it stays resident: on an idle machine it is more than
//! half of the process's memory. The pages stay in the page cache, so code that does run again costs a
//! minor fault and no read.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::mm::{Advice, madvise};
use rustix::time::{ClockId, clock_gettime};
use tokio_util::sync::CancellationToken;

use crate::components::Components;

/// How often the process's CPU time is looked at.
const INTERVAL: Duration = Duration::from_secs(5);
/// A process that used less CPU time than this within an interval is idle.
const IDLE_CPU: Duration = Duration::from_millis(25);
/// After this much CPU time, the process may have mapped enough new code pages for another release; after less, the
/// page faults that follow a release cost more than it saves.
const WORK: Duration = Duration::from_millis(50);
/// Free heap memory is given back after so many intervals at the latest: a node whose pods work is never idle.
const BUSY_INTERVALS: u32 = 12;
/// With at most so many bytes of memory, saving it matters more than the allocator's speed.
const SMALL_MACHINE: u64 = 1 << 30;
/// How long a worker thread may be blocked while it waits for the others.
const RENDEZVOUS: Duration = Duration::from_millis(5);

/// Decides when pages are given back: when the process is idle and has used [`WORK`] of CPU time since the last
/// release.
#[derive(Debug, Default)]
struct Release {
    worked: Duration,
    busy_intervals: u32,
}

/// What is to be given back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    Nothing,
    Heap,
    HeapAndCode,
}

impl Release {
    fn due(&mut self, used: Duration) -> Due {
        self.worked += used;
        if used < IDLE_CPU && self.worked >= WORK {
            *self = Self::default();
            return Due::HeapAndCode;
        }
        self.busy_intervals += u32::from(used >= IDLE_CPU);
        if self.busy_intervals < BUSY_INTERVALS {
            return Due::Nothing;
        }
        self.busy_intervals = 0;
        Due::Heap
    }
}

/// On a small machine, makes the allocator return each page as soon as it is free, at the cost of page faults. With its
/// usual delay it reuses resident pages for a few small blocks, and then cannot return the rest of them.
pub(crate) fn configure_allocator() {
    if (1..=SMALL_MACHINE).contains(&sampan_resources::memory().total) {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    }
}

/// Starts the component that gives memory back each time the process becomes idle.
pub(crate) fn start(components: &mut Components) {
    components.start("idle memory", INTERVAL, release_when_idle);
}

async fn release_when_idle(shutdown: CancellationToken) {
    let mut release = Release::default();
    let mut last = Duration::ZERO;
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
        let due = release.due(cpu_time().saturating_sub(last));
        if due != Due::Nothing {
            // The allocator would keep what a burst of work has freed until the next one. Each thread owns its pages.
            on_each_worker(|| mimalloc::collect(true), RENDEZVOUS).await;
        }
        if due == Due::HeapAndCode {
            release_code();
        }
        // The release itself is no work that calls for another one.
        last = cpu_time();
    }
}

/// Runs a function on each worker thread of the current runtime. Each task waits for the others, so that no worker
/// takes two of them; a worker that is busy for longer than `patience` is left out.
async fn on_each_worker(work: impl Fn() + Clone + Send + 'static, patience: Duration) {
    let workers = tokio::runtime::Handle::current().metrics().num_workers();
    let missing = Arc::new((Mutex::new(workers), Condvar::new()));
    let task = || {
        let (work, missing) = (work.clone(), Arc::clone(&missing));
        async move {
            let (missing, arrived) = &*missing;
            let mut count = missing.lock();
            *count -= 1;
            arrived.notify_all();
            arrived.wait_while_for(&mut count, |count| *count > 0, patience);
            drop(count);
            work();
        }
    };
    // From another thread: the last task that a worker spawns itself cannot be stolen.
    let tasks: Vec<_> = (0..workers).map(|_| task()).collect();
    let spawned =
        tokio::task::spawn_blocking(|| tasks.into_iter().map(sampan_util::spawn).collect::<Vec<_>>());
    futures::future::join_all(spawned.await.unwrap_or_default()).await;
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// Unmaps the pages of the program's file that the process has not written to.
#[allow(unsafe_code, reason = "the kernel offers this for raw addresses only")]
fn release_code() {
    let (Ok(program), Ok(mappings)) = (std::fs::read_link("/proc/self/exe"), File::open("/proc/self/smaps"))
    else {
        return;
    };
    let lines = BufReader::new(mappings).lines().map_while(Result::ok);
    for range in clean_mappings(lines, &program.to_string_lossy()) {
        let start = std::ptr::with_exposed_provenance_mut(range.start);
        // SAFETY: the range is a mapping of this program's file without a page that differs from the
        // file, and not writable, so that the kernel reads the same bytes at the next access. A running
        // program's file cannot be written to.
        let released = unsafe { madvise(start, range.len(), Advice::LinuxDontNeed) };
        if let Err(error) = released {
            tracing::debug!(%error, "code pages stay in memory");
        }
    }
}

/// The mappings of `program` in a text like `/proc/self/smaps` that are read-only and hold no page of the
/// process's own. Reading ends behind the program's mappings: those of guests follow, and take megabytes of text.
fn clean_mappings(smaps: impl Iterator<Item = String>, program: &str) -> Vec<Range<usize>> {
    let mut clean = Vec::new();
    let mut current = None;
    for line in smaps {
        if let Some((range, access, path)) = mapping(&line) {
            if path != program && !clean.is_empty() {
                break;
            }
            current = Some(range).filter(|_| !access.contains('w') && path == program);
        } else if let (Some(range), Some(size)) = (&current, line.strip_prefix("Anonymous:"))
            && size.trim() == "0 kB"
        {
            clean.push(range.clone());
        }
    }
    clean
}

/// Reads a line that begins a mapping: its addresses, access rights and path.
fn mapping(line: &str) -> Option<(Range<usize>, &str, &str)> {
    let (addresses, rest) = line.split_once(' ')?;
    let (start, end) = addresses.split_once('-')?;
    let number = |text| usize::from_str_radix(text, 16).ok();
    let mut fields = rest.splitn(5, ' ');
    let access = fields.next()?;
    Some((number(start)?..number(end)?, access, fields.nth(3)?.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMAPS: &str = "\
1000-3000 r--p 00000000 fe:00 5   /opt/a program
Rss:                   8 kB
Anonymous:             0 kB
3000-9000 r-xp 00002000 fe:00 5   /opt/a program
Rss:                  16 kB
Anonymous:             0 kB
9000-a000 r--p 00008000 fe:00 5   /opt/a program
Anonymous:             4 kB
a000-b000 rw-p 00009000 fe:00 5   /opt/a program
Anonymous:             0 kB
b000-c000 r-xp 00000000 fe:00 6   /lib/libc.so.6
Anonymous:             0 kB
c000-d000 rw-p 00000000 00:00 0
Anonymous:             0 kB
";

    #[test]
    fn only_unchanged_pages_of_the_program_are_released() {
        let mut lines = SMAPS.lines().map(str::to_owned);
        assert_eq!(clean_mappings(&mut lines, "/opt/a program"), [0x1000..0x3000, 0x3000..0x9000]);
        assert_eq!(lines.count(), 3, "what follows the program is not read");
        assert!(clean_mappings(SMAPS.lines().map(str::to_owned), "/opt/other").is_empty());
    }

    #[test]
    fn pages_are_released_once_after_work() {
        let mut release = Release::default();
        let used = [400, 10, 10, 300, 30, 10, 10, 24, 24].map(Duration::from_millis);
        let due = used.map(|used| release.due(used) == Due::HeapAndCode);
        assert_eq!(due, [false, true, false, false, false, true, false, false, true]);
    }

    #[test]
    fn a_process_that_is_never_idle_releases_its_heap_once_a_minute() {
        let mut release = Release::default();
        let due = (1..=30).map(|interval| (interval, release.due(Duration::from_millis(400))));
        let due: Vec<_> = due.filter(|(_, due)| *due != Due::Nothing).collect();
        assert_eq!(due, [(12, Due::Heap), (24, Due::Heap)]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn every_worker_thread_takes_part() {
        let threads = Arc::new(Mutex::new(std::collections::HashSet::new()));
        let seen = Arc::clone(&threads);
        let record = move || _ = seen.lock().insert(std::thread::current().id());
        tokio::spawn(on_each_worker(record, Duration::from_secs(120))).await.unwrap();
        assert_eq!(threads.lock().len(), 4);
    }

    #[test]
    fn released_code_is_no_longer_resident_and_still_runs() {
        let resident = || {
            let smaps = std::fs::read_to_string("/proc/self/smaps").unwrap();
            let program = std::env::current_exe().unwrap().display().to_string();
            let mut total = 0;
            let mut counts = false;
            for line in smaps.lines() {
                if let Some((_, access, path)) = mapping(line) {
                    counts = path == program && access.contains('x');
                } else if let (true, Some(size)) = (counts, line.strip_prefix("Rss:")) {
                    total += size.trim().trim_end_matches(" kB").parse::<u64>().unwrap();
                }
            }
            total
        };
        let before = resident();
        release_code();
        let after = resident();
        assert!(after < before, "{after} kB of {before} kB");
    }
}
