//! The instances of SQLite whose connections were closed a moment ago. A handler opens its database for each request, and a new
//! instance would take many times as long as a query. The next connection is a new one all the same.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::account::Idle;
use crate::container::Container;

/// How long an instance is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How many are kept.
const MAX_IDLE: usize = 4;

/// An instance. Its type is that of the interface for databases, which is in a higher layer.
type Engine = Box<dyn Any + Send>;

/// See the module's description. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct IdleEngines(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Each with the time at which it expires. The last one is used next.
    engines: Vec<(Engine, Instant, Idle)>,
    /// Whether a task drops them when they expire.
    is_swept: bool,
}

impl IdleEngines {
    pub(crate) fn take(&self) -> Option<Engine> {
        self.0.lock().engines.pop().map(|(engine, ..)| engine)
    }

    /// Keeps an instance, unless its memory is needed.
    pub(crate) fn add(&self, engine: Engine, container: &Arc<Container>) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let Some(counted) = Idle::new(&container.account) else { return };
        let mut state = self.0.lock();
        if state.engines.len() >= MAX_IDLE {
            return;
        }
        state.engines.push((engine, Instant::now() + IDLE_TIMEOUT, counted));
        if !std::mem::replace(&mut state.is_swept, true) {
            runtime.spawn(self.clone().sweep(container.clone()));
        }
    }

    async fn sweep(self, container: Arc<Container>) {
        loop {
            let keeps_some = tokio::select! {
                () = tokio::time::sleep(IDLE_TIMEOUT) => true,
                () = container.account.reclaim.notified() => false,
                () = container.ended.cancelled() => false,
            };
            let mut state = self.0.lock();
            let now = Instant::now();
            state.engines.retain(|(_, expires, _)| keeps_some && *expires > now);
            state.is_swept = !state.engines.is_empty();
            if !state.is_swept {
                return;
            }
        }
    }
}
