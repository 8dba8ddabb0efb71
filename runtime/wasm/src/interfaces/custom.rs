//! The interfaces of a program that embeds sampan. They are defined like the node's own, for the images that import them.
//!
//! Each is tied to an extended resource, and a container must hold that to run a program which imports the interface. So the
//! scheduler and quotas need to know nothing else.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use sampan_cri::{ContainerConfig, PodRef};
use sampan_wasi::Slot;
use wasmtime::component::LinkerInstance;

use super::{Instance, series};
use crate::guest::holders::{Granted, Holders, UnitHeld};
use crate::guest::{Caller, CustomStates, Guest, HasGuest as _};

/// A WIT interface that the embedding program provides to guests.
///
/// Its functions run on the threads that all guests share. One that waits must be `async`, and must pass what blocks to
/// [`Caller::blocking`].
pub trait Interface: Send + Sync + 'static {
    /// The name under which guests import it, such as `acme:heater/relay@1.0.0`. Compatible versions match too.
    const NAME: &'static str;

    /// The type that implements the trait `Host` of `bindgen!`.
    type Host: Send + 'static;

    /// Creates the state of one instance of a guest, at its first call. It is dropped on the container's own threads, when that
    /// instance and its [`Caller::blocking`] work have ended.
    fn host(&self, caller: Caller) -> Self::Host;

    /// Defines the functions, by calling the `add_to_linker_instance` of `bindgen!` with these arguments.
    ///
    /// # Errors
    /// Those of that function.
    fn define<T: Send + 'static>(
        instance: &mut LinkerInstance<'_, T>,
        host: fn(&mut T) -> &mut Self::Host,
    ) -> wasmtime::Result<()>;
}

/// The interfaces of the embedding program.
#[derive(Clone, Default)]
pub struct CustomInterfaces {
    entries: Vec<Entry>,
    holders: Holders,
}

#[derive(Clone)]
struct Entry {
    name: &'static str,
    resource: String,
    units: u16,
    define: super::Define,
    implementation: Arc<dyn Any + Send + Sync>,
}

/// A program imports an interface that its container is not granted.
#[derive(Debug, thiserror::Error)]
#[error("it imports {name}, which the container is not granted; add `{resource}: 1` to its resources.limits")]
pub(crate) struct NotGranted {
    name: &'static str,
    resource: String,
}

/// An instance's state for the interface `I`. Two interfaces may have the same type of host.
struct State<I: Interface>(I::Host);

impl CustomInterfaces {
    /// Adds an interface for the containers that hold `resource`, with so many units. Returns false, and adds nothing, if an interface of the node or
    /// an earlier one has its name.
    #[must_use]
    pub fn add<I: Interface>(&mut self, resource: &str, units: u16, implementation: I) -> bool {
        let is_reserved = I::NAME.starts_with("sampan:") || super::find(I::NAME).is_some();
        if is_reserved || self.find(I::NAME).is_some() {
            return false;
        }
        self.entries.push(Entry {
            name: I::NAME,
            resource: resource.to_owned(),
            units,
            define: |instance: &mut Instance<'_>| I::define(instance, host::<I>),
            implementation: Arc::new(implementation),
        });
        true
    }

    /// The name and the definition of the interface that serves an import.
    pub(super) fn find(&self, import: &str) -> Option<(&'static str, super::Define)> {
        let entry = self.entries.iter().find(|entry| series(entry.name) == series(import))?;
        Some((entry.name, entry.define))
    }

    /// Gives a new container the implementations that it is granted, if there are any.
    ///
    /// # Errors
    /// When an ended container still holds a unit that it needs.
    pub(crate) fn grant(&self, pod: &PodRef, config: &ContainerConfig) -> Result<Option<Granted>, UnitHeld> {
        let granted = self.entries.iter().filter(|entry| entry.is_granted(config));
        let implementations: Vec<_> = granted.map(|entry| entry.implementation.clone()).collect();
        if implementations.is_empty() {
            return Ok(None);
        }
        let resources = config.devices.iter().map(|device| device.resource.clone());
        let units = resources.filter(|resource| self.capacity(resource) > 0).collect();
        let name = format!("{}/{}", pod.namespace, pod.name);
        let hold = self.holders.take(name, units, |resource| self.capacity(resource))?;
        Ok(Some(Granted { implementations, hold }))
    }

    fn capacity(&self, resource: &str) -> usize {
        let entries = self.entries.iter().filter(|entry| entry.resource == resource);
        entries.map(|entry| usize::from(entry.units)).sum()
    }

    /// The units that ended containers still hold.
    #[must_use]
    pub fn overdue(&self) -> Vec<UnitHeld> {
        self.holders.overdue(|resource| self.capacity(resource) > 0)
    }

    /// Records that the node has ended. The units that are still held stay taken for each later node of this process.
    pub fn end(&self) {
        self.holders.leave_behind();
    }

    /// Checks that a container may run a program which imports the interfaces with these names.
    ///
    /// # Errors
    /// The first one that it is not granted.
    pub(crate) fn check(&self, imported: &[&str], config: &ContainerConfig) -> Result<(), NotGranted> {
        match self.entries.iter().find(|entry| imported.contains(&entry.name) && !entry.is_granted(config)) {
            Some(entry) => Err(NotGranted { name: entry.name, resource: entry.resource.clone() }),
            None => Ok(()),
        }
    }
}

impl Entry {
    fn is_granted(&self, config: &ContainerConfig) -> bool {
        config.devices.iter().any(|device| device.resource == self.resource)
    }
}

impl fmt::Debug for CustomInterfaces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.entries.iter().map(|entry| entry.name)).finish()
    }
}

/// The guest's state for an interface; the first call creates it.
fn host<I: Interface>(slot: &mut Slot) -> &mut I::Host {
    let guest = slot.guest_mut();
    let has_state = |custom: &CustomStates| custom.states.iter().any(|state| state.is::<State<I>>());
    if !guest.custom.as_ref().is_some_and(has_state) {
        create_state::<I>(guest);
    }
    let mut states = guest.custom.iter_mut().flat_map(|custom| &mut custom.states);
    match states.find_map(|state| state.downcast_mut::<State<I>>()) {
        Some(State(host)) => host,
        // wasmtime's bindings leave no way to return an error here.
        None => unreachable!("a program runs only if its container is granted {}", I::NAME),
    }
}

/// Does nothing if the container is not granted the interface.
#[cold]
fn create_state<I: Interface>(guest: &mut Guest) {
    let Some(host) = guest.host.clone() else { return };
    let Some(granted) = &host.custom else { return };
    let Some(implementation) = granted.implementations.iter().find_map(|one| one.downcast_ref::<I>()) else {
        return;
    };
    let container = guest.container().clone();
    let custom = guest
        .custom
        .get_or_insert_with(|| CustomStates::new(container.threads.clone(), granted.hold.token()));
    let state = implementation.host(Caller::of(&container, custom));
    custom.states.push(Box::new(State::<I>(state)));
}
