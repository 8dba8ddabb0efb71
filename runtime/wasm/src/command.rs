//! Commands: guests that run once, as a task.

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;

use futures::FutureExt as _;
use wasmtime::Store;
use wasmtime_wasi::I32Exit;

use crate::account::{Accounted, InstanceAccount, enforce};
use crate::container::Container;
use crate::cpu::Metered;
use crate::engine::FUEL_YIELD_INTERVAL;
use crate::exit::{Ended, classify};
use crate::guest::{CoreGuest, Guest};
use crate::launch::{Launch, Stdio};
use crate::program::CommandPre;

type Call<'a> = Pin<Box<dyn Future<Output = wasmtime::Result<()>> + Send + 'a>>;

/// Runs a container's command to its end.
pub(crate) async fn run(
    container: &Arc<Container>,
    pre: &CommandPre,
    notices_stop: bool,
    launch: Arc<Launch>,
) -> Ended {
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
    launch: &Launch,
    streams: Stdio,
) -> Ended {
    let call: Call<'_> = match pre {
        CommandPre::Core(pre) => Box::pin(core(container, pre, launch, streams)),
        CommandPre::P2(pre) => Box::pin(p2(container, pre, launch, streams)),
        CommandPre::P3(pre) => Box::pin(p3(container, pre, launch, streams)),
    };
    // A panic of the host must end the container, not leave it in the running state.
    let call = AssertUnwindSafe(call).catch_unwind();
    match Metered::new(call, container).await {
        Ok(result) => classify(result),
        Err(_) => Ended::Trap(134, "the host panicked while it ran this guest".to_owned()),
    }
}

/// A store whose guest yields regularly, and is held to its account.
///
/// # Errors
/// When the engine has no fuel (a bug of this program).
pub(crate) fn limited_store<T: Accounted>(engine: &wasmtime::Engine, guest: T) -> wasmtime::Result<Store<T>> {
    let mut store = Store::new(engine, guest);
    enforce(&mut store);
    store.set_fuel(u64::MAX)?;
    store.fuel_async_yield_interval(Some(FUEL_YIELD_INTERVAL))?;
    Ok(store)
}

async fn core(
    container: &Arc<Container>,
    pre: &wasmtime::InstancePre<CoreGuest>,
    launch: &Launch,
    streams: Stdio,
) -> wasmtime::Result<()> {
    let account = InstanceAccount::command(&container.account, launch.descriptors())?;
    let wasi = launch.wasi(container, &account, streams)?.build_p1();
    let mut store = limited_store(pre.module().engine(), CoreGuest { wasi, account })?;
    let instance = pre.instantiate_async(&mut store).await?;
    let start = instance.get_typed_func::<(), ()>(&mut store, "_start")?;
    start.call_async(&mut store, ()).await
}

fn component_store(
    container: &Arc<Container>,
    engine: &wasmtime::Engine,
    launch: &Launch,
    streams: Stdio,
) -> wasmtime::Result<Store<Guest>> {
    let account = InstanceAccount::command(&container.account, launch.descriptors())?;
    let wasi = launch.wasi(container, &account, streams)?.build();
    let mut guest = Guest::new(wasi, container.clone(), account);
    guest.number = launch.number;
    limited_store(engine, guest)
}

async fn p2(
    container: &Arc<Container>,
    pre: &wasmtime_wasi::p2::bindings::CommandPre<Guest>,
    launch: &Launch,
    streams: Stdio,
) -> wasmtime::Result<()> {
    let mut store = component_store(container, pre.engine(), launch, streams)?;
    let command = pre.instantiate_async(&mut store).await?;
    command.wasi_cli_run().call_run(&mut store).await?.map_err(|()| I32Exit(1).into())
}

async fn p3(
    container: &Arc<Container>,
    pre: &wasmtime_wasi::p3::bindings::CommandPre<Guest>,
    launch: &Launch,
    streams: Stdio,
) -> wasmtime::Result<()> {
    let mut store = component_store(container, pre.engine(), launch, streams)?;
    let command = pre.instantiate_async(&mut store).await?;
    let result =
        store.run_concurrent(async |accessor| command.wasi_cli_run().call_run(accessor).await).await??;
    result.map_err(|()| I32Exit(1).into())
}
