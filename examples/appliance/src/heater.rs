//! The simulated hardware, and the interface through which guests use it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use sampan::wasmtime::component::{HasSelf, LinkerInstance};
use sampan::{Caller, Interface, wasmtime};

use self::bindings::acme::heater::control;

#[allow(unreachable_pub, dead_code, reason = "generated code")]
mod bindings {
    // The path is relative to the package, and this one also holds where the example is built with sampan's tests.
    sampan::wasmtime::component::bindgen!({
        path: "../../examples/appliance/wit",
        wasmtime_crate: sampan::wasmtime,
    });
}

/// How fast the room warms up or cools down, in degrees a second.
const RATE: f32 = 0.5;
const OUTSIDE: f32 = 15.0;

/// The heater in its room. Clones share it.
#[derive(Clone)]
pub(crate) struct Heater(Arc<Mutex<Room>>);

struct Room {
    temperature: f32,
    measured: Instant,
    /// The pod that has switched the relay on.
    heated_by: Option<String>,
}

/// The state of one guest.
pub(crate) struct Control {
    heater: Heater,
    caller: Caller,
}

impl Heater {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Room { temperature: OUTSIDE, measured: Instant::now(), heated_by: None })))
    }

    /// A sentence about the sensor and the relay.
    pub(crate) fn describe(&self) -> String {
        let room = self.room();
        let relay = room.heated_by.as_ref().map_or_else(|| "off".to_owned(), |pod| format!("on, for {pod}"));
        format!("It is {:.1} °C. The heating is {relay}.", room.temperature)
    }

    /// The room as it is now. The lock is held only for moments, so a guest's call may wait for it.
    fn room(&self) -> MutexGuard<'_, Room> {
        let mut room = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let rate = if room.heated_by.is_some() { RATE } else { -RATE };
        room.temperature = (room.temperature + rate * room.measured.elapsed().as_secs_f32()).max(OUTSIDE);
        room.measured = Instant::now();
        room
    }
}

impl Interface for Heater {
    const NAME: &'static str = "acme:heater/control@1.0.0";
    type Host = Control;

    fn host(&self, caller: Caller) -> Control {
        Control { heater: self.clone(), caller }
    }

    fn define<T: Send + 'static>(
        instance: &mut LinkerInstance<'_, T>,
        host: fn(&mut T) -> &mut Control,
    ) -> wasmtime::Result<()> {
        control::add_to_linker_instance::<T, HasSelf<Control>>(instance, host)
    }
}

impl control::Host for Control {
    fn temperature(&mut self) -> f32 {
        self.heater.room().temperature
    }

    fn set_relay(&mut self, on: bool) {
        self.heater.room().heated_by = on.then(|| self.caller.pod().to_owned());
    }
}

/// A guest that ends, for whatever reason, must not leave the heating on.
impl Drop for Control {
    fn drop(&mut self) {
        self.heater.room().heated_by.take_if(|pod| pod == self.caller.pod());
    }
}
