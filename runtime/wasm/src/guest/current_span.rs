//! Finds the request that a guest works for, whose span is the parent of the guest's calls and queries.
//!
//! An instance of WASI 0.3 serves several requests at once. wasmtime groups the tasks of each, and reports which group runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_trace::Parent;
use sampan_wasi::Slot;
use wasmtime::StoreContextMut;
use wasmtime::component::{TaskGroupHook, TaskGroupId};

use super::HasGuest as _;

/// See the module's description.
pub(crate) enum CurrentSpan {
    /// The guest works for one request at a time, or says itself for which.
    Fixed(Option<Parent>),
    /// It depends on the task that runs.
    ByTask(TaskSpans),
}

/// The spans of a store's groups of tasks. The store has a clone as its hook.
#[derive(Clone, Default)]
pub(crate) struct TaskSpans(Arc<Mutex<Groups>>);

#[derive(Default)]
struct Groups {
    /// The span of the group that starts next.
    next: Option<Parent>,
    spans: BTreeMap<TaskGroupId, Parent>,
    running: Option<TaskGroupId>,
}

impl CurrentSpan {
    /// The parent for what the guest asks for now. An asynchronous function must call this before it first waits.
    pub(crate) fn get(&self) -> Option<Parent> {
        match self {
            Self::Fixed(parent) => parent.clone(),
            Self::ByTask(tasks) => {
                let groups = tasks.0.lock();
                groups.spans.get(&groups.running?).cloned()
            }
        }
    }

    /// Gives a span to the next concurrent call of the guest, and to all tasks which that creates.
    pub(crate) fn set_for_next_call(mut store: StoreContextMut<'_, Slot>, parent: Parent) {
        let tasks = match &store.data().guest().outgoing.span {
            Self::ByTask(tasks) => tasks.clone(),
            Self::Fixed(_) => {
                let tasks = TaskSpans::default();
                store.data_mut().guest_mut().outgoing.span = Self::ByTask(tasks.clone());
                store.task_group_hook(tasks.clone());
                tasks
            }
        };
        tasks.0.lock().next = Some(parent);
    }
}

impl TaskGroupHook for TaskSpans {
    fn handle_start(&mut self, id: TaskGroupId) -> wasmtime::Result<()> {
        let mut groups = self.0.lock();
        if let Some(parent) = groups.next.take() {
            groups.spans.insert(id, parent);
        }
        Ok(())
    }

    fn handle_enter(&mut self, id: TaskGroupId) -> wasmtime::Result<()> {
        self.0.lock().running = Some(id);
        Ok(())
    }

    fn handle_exit(&mut self, _: TaskGroupId) -> wasmtime::Result<()> {
        self.0.lock().running = None;
        Ok(())
    }

    fn handle_finish(&mut self, id: TaskGroupId) -> wasmtime::Result<()> {
        self.0.lock().spans.remove(&id);
        Ok(())
    }
}
