//! The simulated hardware, and the interface through which guests use it.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use sampan::wasmtime::component::{HasSelf, LinkerInstance};
use sampan::{Caller, Interface, wasmtime};

use self::bindings::acme::heater::control;

#[allow(unreachable_pub, dead_code, reason = "generated code")]
mod bindings {
    // The path is relative to the package, and this one also holds where the example is built with sampan's tests.
    sampan::wasmtime::component::bindgen!({
        path: "../../examples/appliance/wit",
        imports: { "acme:heater/control.set-relay": async | trappable },
        wasmtime_crate: sampan::wasmtime,
    });
}

/// How fast the room warms up or cools down, in degrees a second.
const RATE: f32 = 0.5;
const OUTSIDE: f32 = 15.0;

/// The heater in its room. Clones share it.
#[derive(Clone)]
pub(crate) struct Heater {
    room: Arc<Mutex<Room>>,
    /// Whether the relay's bus hangs, and the wait for the end of that.
    bus: Arc<(Mutex<bool>, Condvar)>,
    /// Where the guests' ends are awaited.
    runtime: tokio::runtime::Handle,
}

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
    pub(crate) fn new() -> std::io::Result<Self> {
        // It has a thread of its own, because the firmware's is blocked while it drops its cluster.
        let watching = tokio::runtime::Builder::new_current_thread().build()?;
        let runtime = watching.handle().clone();
        std::thread::Builder::new().spawn(move || watching.block_on(std::future::pending::<()>()))?;

        let room = Room { temperature: OUTSIDE, measured: Instant::now(), heated_by: None };
        Ok(Self { room: Arc::new(Mutex::new(room)), bus: Arc::default(), runtime })
    }

    /// Makes the simulated bus hang, or work again.
    pub(crate) fn set_hanging(&self, hangs: bool) {
        *self.bus.0.lock().unwrap_or_else(PoisonError::into_inner) = hangs;
        self.bus.1.notify_all();
    }

    /// Switches the relay by the bus. It blocks while that hangs.
    fn switch(&self, on: bool, caller: &Caller) {
        let hangs = self.bus.0.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.bus.1.wait_while(hangs, |hangs| *hangs));
        // The guest may have ended during the wait. Under the room's lock, `cut_power` cannot come between check and write.
        let mut room = self.room();
        if !caller.has_ended() {
            room.heated_by = on.then(|| caller.pod().to_owned());
        }
    }

    /// Switches a guest's heating off by a line of its own, which needs no bus.
    fn cut_power(&self, caller: &Caller) {
        self.room().heated_by.take_if(|pod| pod == caller.pod());
    }

    /// A sentence about the sensor and the relay.
    pub(crate) fn describe(&self) -> String {
        let room = self.room();
        let relay = room.heated_by.as_ref().map_or_else(|| "off".to_owned(), |pod| format!("on, for {pod}"));
        format!("It is {:.1} °C. The heating is {relay}.", room.temperature)
    }

    /// The room as it is now. The lock is held only for moments, so a guest's call may wait for it.
    fn room(&self) -> MutexGuard<'_, Room> {
        let mut room = self.room.lock().unwrap_or_else(PoisonError::into_inner);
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
        // `Drop` comes only after a call that hangs, and the heating must not stay on for so long.
        let (heater, watched) = (self.clone(), caller.clone());
        self.runtime.spawn(async move {
            watched.ended().await;
            heater.cut_power(&watched);
        });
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

    async fn set_relay(&mut self, on: bool) -> wasmtime::Result<()> {
        let (heater, caller) = (self.heater.clone(), self.caller.clone());
        self.caller.blocking(move || heater.switch(on, &caller)).await
    }
}

/// A guest that ends, for whatever reason, must not leave the heating on.
impl Drop for Control {
    fn drop(&mut self) {
        self.heater.cut_power(&self.caller);
    }
}
