//! Finds the [`Guest`] in a component's store, whose data has a type of `sampan-wasi`.

use std::any::Any;

use sampan_wasi::{Slot, State};
use wasmtime::component::ResourceTable;

use super::Guest;
use crate::account::{Accounted, InstanceAccount};

impl State for Guest {}

/// The guest in a [`Slot`]. Only [`InstanceContext`](super::instance::InstanceContext) fills slots.
pub(crate) trait HasGuest {
    fn guest(&self) -> &Guest;

    fn guest_mut(&mut self) -> &mut Guest;
}

// wasmtime's bindings leave no way to return an error here.
impl HasGuest for Slot {
    fn guest(&self) -> &Guest {
        let state: &dyn Any = &*self.0;
        state.downcast_ref().unwrap_or_else(|| unreachable!("each slot holds a guest"))
    }

    fn guest_mut(&mut self) -> &mut Guest {
        let state: &mut dyn Any = &mut *self.0;
        state.downcast_mut().unwrap_or_else(|| unreachable!("each slot holds a guest"))
    }
}

impl Accounted for Slot {
    fn accounted(&mut self) -> (&mut InstanceAccount, &mut ResourceTable) {
        let guest = self.guest_mut();
        (&mut guest.account, &mut guest.table)
    }

    fn open_files(&mut self) -> usize {
        self.guest_mut().count_files()
    }
}
