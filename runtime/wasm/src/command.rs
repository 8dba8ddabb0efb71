//! Commands: guests that run once, as a task.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use wasmtime::Store;
use wasmtime_wasi::{I32Exit, WasiCtxBuilder};

use crate::account::{Accounted, InstanceAccount, enforce};
use crate::container::Container;
use crate::cpu::CpuMetered;
use crate::engine::FUEL_YIELD_INTERVAL;
use crate::exit::{Termination, classify};
use crate::fs::wasi::CoreFiles;
use crate::guest::{CoreGuest, Guest};
use crate::launch::{Launch, Stdio};
use crate::profile::Sampler;
use crate::program::CommandPre;

/// What an instance is created from.
pub(crate) struct InstanceContext<'a> {
    /// Its container.
    pub container: &'a Arc<Container>,
    /// What it is started with.
    pub launch: &'a Arc<Launch>,
    /// Its account.
    pub account: InstanceAccount,
    /// Its WASI context.
    pub wasi: WasiCtxBuilder,
}

impl InstanceContext<'_> {
    /// The store of a component.
    ///
    /// # Errors
    /// When the engine has no fuel (a bug of this program).
    pub(crate) fn into_store(mut self, engine: &wasmtime::Engine) -> wasmtime::Result<Store<Guest>> {
        let guest = Guest::new(self.wasi.build(), self.container.clone(), self.launch.clone(), self.account);
        limited_store(engine, guest, self.container)
    }
}

/// Runs a container's command to its end.
pub(crate) async fn run(
    container: &Arc<Container>,
    pre: &CommandPre,
    notices_stop: bool,
    launch: Arc<Launch>,
) -> Termination {
    let stdin = container.stdin.clone();
    tokio::select! {
        biased;
        ended = call(container, pre, &launch, container.streams(stdin.clone())) => ended,
        ended = container.must_end(|| notices_stop || stdin.awaited()) => ended,
    }
}

/// Runs any command within a container's limits.
pub(crate) async fn call(
    container: &Arc<Container>,
    pre: &CommandPre,
    launch: &Arc<Launch>,
    streams: Stdio,
) -> Termination {
    let call = async {
        let account = InstanceAccount::command(&container.account, launch.descriptors())?;
        let wasi = launch.wasi(container, &account, streams);
        execute(pre, InstanceContext { container, launch, account, wasi }).await
    };
    // A panic of the host must end the container, not leave it in the running state.
    let call = AssertUnwindSafe(call).catch_unwind();
    match CpuMetered::new(call, container).await {
        Ok(result) => classify(result),
        Err(_) => Termination::Trap(134, "the host panicked while it ran this guest".to_owned()),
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
) -> wasmtime::Result<Store<T>> {
    let (mut store, mut sampler) = (Store::new(engine, guest), Sampler::new(container));
    enforce(&mut store, move |store, hook| sampler.observe(store, hook));
    store.set_fuel(u64::MAX)?;
    store.fuel_async_yield_interval(Some(FUEL_YIELD_INTERVAL))?;
    Ok(store)
}

async fn core(pre: &wasmtime::InstancePre<CoreGuest>, start: InstanceContext<'_>) -> wasmtime::Result<()> {
    let (wasi, files) = CoreFiles::with_context(start.wasi, start.launch).await?;
    let guest = CoreGuest { wasi, files, account: start.account };
    let mut store = limited_store(pre.module().engine(), guest, start.container)?;
    let instance = pre.instantiate_async(&mut store).await?;
    store.data_mut().account.started();
    let main = instance.get_typed_func::<(), ()>(&mut store, "_start")?;
    main.call_async(&mut store, ()).await
}

async fn p2(
    pre: &wasmtime_wasi::p2::bindings::CommandPre<Guest>,
    start: InstanceContext<'_>,
) -> wasmtime::Result<()> {
    let mut store = start.into_store(pre.engine())?;
    let command = pre.instantiate_async(&mut store).await?;
    store.data_mut().account.started();
    command.wasi_cli_run().call_run(&mut store).await?.map_err(|()| I32Exit(1).into())
}

async fn p3(
    pre: &wasmtime_wasi::p3::bindings::CommandPre<Guest>,
    start: InstanceContext<'_>,
) -> wasmtime::Result<()> {
    let mut store = start.into_store(pre.engine())?;
    let command = pre.instantiate_async(&mut store).await?;
    store.data_mut().account.started();
    let result =
        store.run_concurrent(async |accessor| command.wasi_cli_run().call_run(accessor).await).await??;
    result.map_err(|()| I32Exit(1).into())
}
