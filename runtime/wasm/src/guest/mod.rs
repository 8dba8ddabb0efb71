//! A guest as wasmtime sees it: the state of its store ([`Guest`], [`CoreGuest`]), and WASI's core on top of its container.
//!
//! - [`files`], [`sockets`] and [`http`] replace or hook wasmtime's functions, and [`candidates`] adapts older versions;
//! - [`program`] is a linked image, and [`mismatch`] tells where that does not fit the node;
//! - [`instance`] creates stores and runs a command in one, and [`Instantiator`] creates short-lived instances;
//! - [`HostState`] is what the instances of a container share through the interfaces beyond WASI.

mod caller;
pub(crate) mod candidates;
mod current_span;
mod custom_states;
pub(crate) mod files;
pub(crate) mod holders;
mod host_state;
mod http;
mod idle;
pub(crate) mod instance;
mod instantiator;
mod lifecycle;
pub(crate) mod mismatch;
pub(crate) mod program;
pub(crate) mod request_headers;
mod slot;
pub(crate) mod sockets;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use wasmtime::component::{Resource, ResourceTable};
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::{WasiCtx, WasiCtxView, WasiView};
use wasmtime_wasi_http::p2::body::{HostOutgoingBody, StreamContext};
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView, WasiHttpView};

pub use self::caller::{Caller, Charge};
pub(crate) use self::current_span::CurrentSpan;
pub(crate) use self::custom_states::CustomStates;
use self::files::{CoreFiles, Files};
pub(crate) use self::host_state::{HostState, SqliteLoadError, SqliteLoader};
use self::http::Outgoing;
pub(crate) use self::http::fail_at_end;
pub(crate) use self::instantiator::Instantiator;
pub(crate) use self::slot::HasGuest;
use crate::account::{Accounted, InstanceAccount};
use crate::container::calls::Depth;
use crate::container::{Container, Launch};
use crate::net::PodNet;
use crate::net::exchanges::Exchange;
use crate::stdio::Stdio;

/// The versions of WASI 0.2 and 0.3 that wasmtime's linker defines.
pub(crate) const P2_VERSION: &str = "0.2.12";
pub(crate) const P3_VERSION: &str = "0.3.0";
/// How many host resources (streams, sockets, descriptors, requests) an instance may have at the same time.
const MAX_RESOURCES: usize = 65_536;

/// Why a guest has ended, given the payload of a panic in a host function.
pub(crate) fn host_panic(payload: &(dyn Any + Send)) -> String {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let text = formatted.or_else(|| payload.downcast_ref::<&str>().copied());
    format!("the host panicked while it ran this guest: {}", text.unwrap_or("no message"))
}

/// The state of a component's store, in its [`sampan_wasi::Slot`].
pub(crate) struct Guest {
    wasi: WasiCtx,
    table: ResourceTable,
    files: Files,
    http: WasiHttpCtx,
    /// What it was started with.
    pub launch: Arc<Launch>,
    /// What it shares with the other instances of its container; see [`HostState::of`].
    pub host: Option<Arc<HostState>>,
    /// Its state for each interface of the embedding program that it has called.
    pub custom: Option<CustomStates>,
    /// The hooks of its HTTP requests.
    pub outgoing: Outgoing,
    /// What it holds.
    pub account: InstanceAccount,
    /// Keeps the addresses of its sockets open.
    pub ports: sampan_resources::ports::Owner,
    /// The TCP ports on which it has listened through WASI 0.3. They identify the sockets that it has accepted.
    pub listening_ports: std::collections::BTreeSet<u16>,
    /// The states of its sockets.
    socket_states: sockets::SocketStates,
    /// Its accepted connections of WASI 0.3, by the numbers of their sockets.
    accepted: BTreeMap<u32, Exchange>,
    /// Whether it has returned from its last call as an HTTP handler.
    pub has_returned: bool,
}

impl Guest {
    /// A guest of a container.
    #[must_use]
    pub(crate) fn new(
        wasi: WasiCtx,
        streams: Stdio,
        container: Arc<Container>,
        host: Option<Arc<HostState>>,
        launch: Arc<Launch>,
        account: InstanceAccount,
    ) -> Self {
        let mut table = ResourceTable::new();
        table.set_max_capacity(MAX_RESOURCES);
        let outgoing = Outgoing {
            container,
            grants: launch.grants.clone(),
            next: None,
            depth: Depth::default(),
            span: CurrentSpan::Fixed(None),
            is_cut_off: None,
        };
        Self {
            wasi,
            table,
            files: Files::new(streams),
            http: WasiHttpCtx::new(),
            launch,
            host,
            custom: None,
            outgoing,
            account,
            ports: Default::default(),
            listening_ports: Default::default(),
            socket_states: Default::default(),
            accepted: BTreeMap::new(),
            has_returned: false,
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

/// A guest that has trapped or was ended has sent only a part of its HTTP bodies. One that has returned has sent all of them,
/// even if it has not called `finish`.
impl Drop for Guest {
    fn drop(&mut self) {
        if !self.has_returned {
            // wasmtime drops the guest before the streams of WASI 0.3.
            return self.outgoing.cut_off();
        }
        let entries = self.table.iter_mut().map(|(_, entry)| entry.into_entry_mut());
        for body in entries.filter_map(|entry| entry.downcast_mut::<HostOutgoingBody>()) {
            let (unused, _) = HostOutgoingBody::new(StreamContext::Response, None, 1, 1);
            // A body that is shorter than its stated length is aborted.
            drop(std::mem::replace(body, unused).finish(None));
        }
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
    /// Its open files.
    pub files: CoreFiles,
    /// What it holds.
    pub account: InstanceAccount,
}

impl Accounted for CoreGuest {
    fn accounted(&mut self) -> (&mut InstanceAccount, &mut ResourceTable) {
        (&mut self.account, self.wasi.ctx().table)
    }

    fn open_files(&mut self) -> usize {
        self.files.count()
    }
}

/// A borrowed handle of a resource, because wasmtime's functions take handles by value.
fn borrow<T: 'static>(resource: &Resource<T>) -> Resource<T> {
    Resource::new_borrow(resource.rep())
}
