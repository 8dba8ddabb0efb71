//! The state of a guest's store: its WASI context, its memory limits, and its container.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;
use wasmtime::component::ResourceTable;
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::{WasiCtx, WasiCtxView, WasiView};
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView, WasiHttpView};

use crate::container::Container;
use crate::exec::commands::MAIN;
use crate::memory::StoreMemory;
use crate::net::PodNet;
use crate::outgoing::Outgoing;

/// How many host resources (streams, sockets, descriptors, requests) an instance may have at the same time.
const MAX_RESOURCES: usize = 65_536;

/// The state of a component's store.
pub(crate) struct Guest {
    wasi: WasiCtx,
    table: ResourceTable,
    http: WasiHttpCtx,
    /// The number of its program in the container.
    pub number: u32,
    /// The hooks of its HTTP requests.
    pub outgoing: Outgoing,
    memory: StoreMemory,
    _slot: Option<OwnedSemaphorePermit>,
}

impl Guest {
    /// A guest of a container; `slot` is its slot in the instance pool.
    #[must_use]
    pub(crate) fn new(wasi: WasiCtx, container: Arc<Container>, slot: Option<OwnedSemaphorePermit>) -> Self {
        let mut table = ResourceTable::new();
        table.set_max_capacity(MAX_RESOURCES);
        let memory = StoreMemory::new(container.memory.clone());
        let outgoing = Outgoing { container, next: None };
        Self { wasi, table, http: WasiHttpCtx::new(), number: MAIN, outgoing, memory, _slot: slot }
    }

    /// The guest's container.
    #[must_use]
    pub(crate) fn container(&self) -> &Arc<Container> {
        &self.outgoing.container
    }

    /// The guest's resources.
    #[inline]
    pub(crate) fn table(&mut self) -> &mut ResourceTable {
        &mut self.table
    }

    /// The pod's network.
    #[must_use]
    pub(crate) fn net(&self) -> &Arc<PodNet> {
        &self.container().net
    }

    /// The limiter of the guest's memories and tables.
    pub(crate) fn memory_limiter(&mut self) -> &mut dyn wasmtime::ResourceLimiter {
        &mut self.memory
    }
}

impl WasiView for Guest {
    #[inline]
    fn ctx(&mut self) -> WasiCtxView<'_> {
        WasiCtxView { ctx: &mut self.wasi, table: &mut self.table }
    }
}

impl WasiHttpView for Guest {
    #[inline]
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        WasiHttpCtxView { hooks: &mut self.outgoing, table: &mut self.table, ctx: &mut self.http }
    }
}

/// The state of a core module's store.
pub(crate) struct CoreGuest {
    /// Preview 1.
    pub wasi: WasiP1Ctx,
    /// The limiter of the guest's memories and tables.
    pub memory: StoreMemory,
}
