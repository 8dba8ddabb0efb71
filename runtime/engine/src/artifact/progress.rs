//! The compiler's progress: its process counts the compiled functions and prints a line to
//! standard output for each percent; the node reads the lines.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use sampan_cri::Progress;
use wasmparser::{Parser, Payload};

use crate::compilers;

/// The prefix of a line.
const PROGRESS_PREFIX: &str = "compiled ";

/// The number of functions in a module, and how many of them are compiled.
struct FunctionCount {
    done: AtomicU64,
    total: u64,
}

impl FunctionCount {
    /// Counts one more function; returns the line to print, if there is one.
    fn step(&self) -> Option<String> {
        let before = self.done.fetch_add(1, Relaxed);
        let hundredths = |done: u64| done.saturating_mul(100) / self.total.max(1);
        // The engine adds a few functions of its own.
        if before >= self.total || hundredths(before) == hundredths(before + 1) {
            return None;
        }
        Some(format!("{PROGRESS_PREFIX}{} {}", before + 1, self.total))
    }
}

/// From now on, counts the functions that this process compiles.
pub(super) fn start_counting(module: &[u8]) {
    let count = Arc::new(FunctionCount { done: AtomicU64::new(0), total: functions(module) });
    compilers::observe_functions(move || {
        if let Some(line) = count.step()
            && writeln!(io::stdout(), "{line}").is_err()
        {
            // The node has ended, and no longer needs the module.
            std::process::exit(1);
        }
    });
}

/// The number of functions in a module, or in a component's modules. Invalid parts are skipped: the compiler
/// reports them.
fn functions(module: &[u8]) -> u64 {
    let payloads = Parser::new(0).parse_all(module).map_while(Result::ok);
    payloads
        .map(|payload| if let Payload::CodeSectionStart { count, .. } = payload { count.into() } else { 0 })
        .sum()
}

/// Parses a line of the compiler.
pub(super) fn read(line: &str) -> Option<Progress> {
    let (done, total) = line.strip_prefix(PROGRESS_PREFIX)?.split_once(' ')?;
    Some(Progress::Compiling { done: done.parse().ok()?, total: total.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_percent_is_reported_once() {
        for (total, lines) in [(0, 0), (3, 3), (100, 100), (12_345, 100)] {
            let count = FunctionCount { done: AtomicU64::new(0), total };
            let told: Vec<_> = (0..total + 5).filter_map(|_| count.step()).collect();
            assert_eq!(told.len(), lines, "{total}");
            if let Some(last) = told.last() {
                assert_eq!(read(last), Some(Progress::Compiling { done: total, total }));
            }
        }
        assert_eq!((read("running 1 test"), read("compiled x 1")), (None, None));
    }

    #[test]
    fn functions_of_all_modules_count() {
        let module = "(core module (func) (func))";
        let text = format!("(component {module} {module} (component {module}))");
        assert_eq!(functions(&wat::parse_str(text).unwrap()), 6);
    }
}
