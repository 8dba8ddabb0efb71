//! The state of a guest's store: its WASI context, its account, and its container.

use std::sync::Arc;

use wasmtime::component::ResourceTable;
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::{WasiCtx, WasiCtxView, WasiView};
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView, WasiHttpView};

use crate::account::{Accounted, InstanceAccount};
use crate::application::Depth;
use crate::container::Container;
use crate::fs::wasi::{CoreFiles, Files};
use crate::launch::Launch;
use crate::net::PodNet;
use crate::outgoing::Outgoing;

/// How many host resources (streams, sockets, descriptors, requests) an instance may have at the same time.
const MAX_RESOURCES: usize = 65_536;

/// The state of a component's store.
pub(crate) struct Guest {
    wasi: WasiCtx,
    table: ResourceTable,
    /// Its open files. They are dropped after the table, whose entries share them.
    pub files: Files,
    http: WasiHttpCtx,
    /// What it was started with.
    pub launch: Arc<Launch>,
    /// The hooks of its HTTP requests.
    pub outgoing: Outgoing,
    /// What it holds.
    pub account: InstanceAccount,
    /// Keeps the addresses of its sockets open.
    pub ports: sampan_resources::ports::Owner,
}

impl Guest {
    /// A guest of a container.
    #[must_use]
    pub(crate) fn new(
        wasi: WasiCtx,
        container: Arc<Container>,
        launch: Arc<Launch>,
        account: InstanceAccount,
    ) -> Self {
        let mut table = ResourceTable::new();
        table.set_max_capacity(MAX_RESOURCES);
        let outgoing =
            Outgoing { container, grants: launch.grants.clone(), next: None, depth: Depth::default() };
        Self {
            wasi,
            table,
            files: Files::default(),
            http: WasiHttpCtx::new(),
            launch,
            outgoing,
            account,
            ports: Default::default(),
        }
    }

    /// The guest's container.
    #[must_use]
    pub(crate) fn container(&self) -> &Arc<Container> {
        &self.outgoing.container
    }

    /// The guest's resources.
    pub(crate) fn table(&mut self) -> &mut ResourceTable {
        &mut self.table
    }

    /// The pod's network.
    #[must_use]
    pub(crate) fn net(&self) -> &Arc<PodNet> {
        &self.container().net
    }
}

impl Accounted for Guest {
    fn accounted(&mut self) -> (&mut InstanceAccount, &mut ResourceTable) {
        (&mut self.account, &mut self.table)
    }
}

impl WasiView for Guest {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        WasiCtxView { ctx: &mut self.wasi, table: &mut self.table }
    }
}

impl WasiHttpView for Guest {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        WasiHttpCtxView { hooks: &mut self.outgoing, table: &mut self.table, ctx: &mut self.http }
    }
}

/// The state of a core module's store.
pub(crate) struct CoreGuest {
    /// Preview 1.
    pub wasi: WasiP1Ctx,
    /// Its open files. They are dropped after the context, whose entries share them.
    pub files: CoreFiles,
    /// What it holds.
    pub account: InstanceAccount,
}

impl Accounted for CoreGuest {
    fn accounted(&mut self) -> (&mut InstanceAccount, &mut ResourceTable) {
        (&mut self.account, self.wasi.ctx().table)
    }
}
