//! Creates the store of an instance, within its container's limits, and runs a command in one.

use std::sync::Arc;

use futures::future::BoxFuture;
use sampan_wasi::Slot;
use wasmtime::Store;
use wasmtime_wasi::{I32Exit, WasiCtxBuilder};

use super::files::CoreFiles;
use super::program::CommandPre;
use super::{CoreGuest, Guest, HasGuest as _, HostState};
use crate::account::{Accounted, InstanceAccount, enforce};
use crate::container::profile::{Sampler, Subject};
use crate::container::{Container, Launch};
use crate::stdio::Stdio;

/// What an instance is created from.
pub(crate) struct InstanceContext<'a> {
    container: &'a Arc<Container>,
    host: Option<Arc<HostState>>,
    launch: &'a Arc<Launch>,
    account: InstanceAccount,
    /// Its WASI context, without environment and directories: a component gets those when it asks for them.
    wasi: WasiCtxBuilder,
    pub streams: Stdio,
    pub subject: Subject,
}

impl<'a> InstanceContext<'a> {
    pub(crate) fn new(
        container: &'a Arc<Container>,
        host: Option<Arc<HostState>>,
        launch: &'a Arc<Launch>,
        account: InstanceAccount,
        streams: Stdio,
    ) -> Self {
        let largest_copy = container.account.node().largest_copy() as u64;
        let mut wasi = WasiCtxBuilder::new();
        wasi.args(launch.arguments())
            .max_random_size(wasmtime_wasi::random::DEFAULT_MAX_SIZE.min(largest_copy))
            .initial_cwd(launch.working_dir());
        Self { container, host, launch, account, wasi, streams, subject: Subject::Program }
    }

    /// The store of a component.
    ///
    /// # Errors
    /// When the engine has no fuel (a bug of this program).
    pub(crate) fn into_store(mut self, engine: &wasmtime::Engine) -> wasmtime::Result<Store<Slot>> {
        let Stdio { stdin, stdout, stderr } = self.streams.clone();
        let guest = Guest::new(
            self.wasi.stdin(stdin).stdout(stdout).stderr(stderr).build(),
            self.streams,
            self.container.clone(),
            self.host,
            self.launch.clone(),
            self.account,
        );
        limited_store(engine, Slot(Box::new(guest)), self.container, self.subject)
    }
}

/// Instantiates a command and runs it to its end. The caller meters it.
pub(crate) fn execute<'a>(
    pre: &'a CommandPre,
    start: InstanceContext<'a>,
) -> BoxFuture<'a, wasmtime::Result<()>> {
    match pre {
        CommandPre::Core(pre) => Box::pin(core(pre, start)),
        CommandPre::P2(pre) => Box::pin(p2(pre, start)),
        CommandPre::P3(pre) => Box::pin(p3(pre, start)),
    }
}

/// A store whose guest yields regularly, is held to its account, and can be profiled.
fn limited_store<T: Accounted>(
    engine: &wasmtime::Engine,
    guest: T,
    container: &Arc<Container>,
    subject: Subject,
) -> wasmtime::Result<Store<T>> {
    let mut store = Store::new(engine, guest);
    // Fuel only makes the guest yield; it must never run out.
    let fuel = u64::MAX;
    let mut sampler = Sampler::new(container, subject, fuel);
    store.set_fuel(fuel)?;
    store.fuel_async_yield_interval(Some(sampler.yield_interval()))?;
    enforce(&mut store, move |store, hook| sampler.observe(store, hook));
    Ok(store)
}

async fn core(
    pre: &wasmtime::InstancePre<CoreGuest>,
    mut start: InstanceContext<'_>,
) -> wasmtime::Result<()> {
    let files = CoreFiles::new(start.launch, start.streams).await?;
    let wasi = start.wasi.envs(&start.launch.visible_environment()).build_p1();
    let guest = CoreGuest { wasi, files, account: start.account };
    let mut store = limited_store(pre.module().engine(), guest, start.container, start.subject)?;
    let instance = pre.instantiate_async(&mut store).await?;
    store.data_mut().account.started();
    let main = instance.get_typed_func::<(), ()>(&mut store, "_start")?;
    main.call_async(&mut store, ()).await
}

async fn p2(
    pre: &wasmtime_wasi::p2::bindings::CommandPre<Slot>,
    start: InstanceContext<'_>,
) -> wasmtime::Result<()> {
    let mut store = start.into_store(pre.engine())?;
    let command = pre.instantiate_async(&mut store).await?;
    store.data_mut().guest_mut().account.started();
    command.wasi_cli_run().call_run(&mut store).await?.map_err(|()| I32Exit(1).into())
}

async fn p3(
    pre: &wasmtime_wasi::p3::bindings::CommandPre<Slot>,
    start: InstanceContext<'_>,
) -> wasmtime::Result<()> {
    let mut store = start.into_store(pre.engine())?;
    let command = pre.instantiate_async(&mut store).await?;
    store.data_mut().guest_mut().account.started();
    let result =
        store.run_concurrent(async |accessor| command.wasi_cli_run().call_run(accessor).await).await??;
    result.map_err(|()| I32Exit(1).into())
}
