//! Adapters for the interfaces of WASI 0.2's release candidates that differ from the final ones; Spin's file server
//! imports them. The others are renamed before compilation; see [`sampan_images::rename_candidates`].
//!
//! An adapter is the final interface under the candidate's name, with the functions replaced that differ. These call the
//! final ones and have the same resources, so that every limit and restriction holds. Sockets have no adapter.

mod http;

use sampan_images::{RC_2023_10_18, RC_2023_11_10};
use sampan_wasi::Slot;
use wasmtime::StoreContextMut;
use wasmtime::component::{Component, HasSelf, Linker, LinkerInstance, Resource, ResourceTable};
use wasmtime_wasi::clocks::{WasiClocks, WasiClocksView};
use wasmtime_wasi::p2::DynPollable;
use wasmtime_wasi::p2::bindings::clocks::monotonic_clock;
use wasmtime_wasi::p2::bindings::io::{error, poll, streams};

use super::HasGuest as _;

type Instance<'a> = LinkerInstance<'a, Slot>;
type Store<'a> = StoreContextMut<'a, Slot>;
type Define = fn(&mut Instance<'_>) -> wasmtime::Result<()>;

/// The adapters, with their interfaces and versions.
const ADAPTERS: [(&str, &str, Define); 7] = [
    ("wasi:clocks/monotonic-clock", RC_2023_10_18, define_clock),
    ("wasi:filesystem/types", RC_2023_10_18, crate::guest::files::define_2023_10_18),
    ("wasi:http/outgoing-handler", RC_2023_10_18, http::define_outgoing_handler),
    ("wasi:http/types", RC_2023_10_18, http::define_types_2023_10_18),
    ("wasi:http/types", RC_2023_11_10, http::define_types_2023_11_10),
    ("wasi:io/poll", RC_2023_10_18, define_poll),
    ("wasi:io/streams", RC_2023_10_18, define_streams),
];

/// Defines the adapters that a component imports.
///
/// # Errors
/// When the linker refuses a definition.
pub(crate) fn define(linker: &mut Linker<Slot>, component: &Component) -> wasmtime::Result<()> {
    linker.allow_shadowing(true);
    for (name, _) in component.component_type().imports(component.engine()) {
        let wanted = name.split_once('@');
        if let Some((.., define)) = ADAPTERS.iter().find(|(path, version, _)| wanted == Some((path, version)))
        {
            define(&mut linker.instance(name)?)?;
        }
    }
    linker.allow_shadowing(false);
    Ok(())
}

fn define_clock(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    monotonic_clock::add_to_linker_instance::<_, WasiClocks>(instance, Slot::clocks)?;
    instance.func_wrap("subscribe", |mut store: Store<'_>, (when, is_absolute): (u64, bool)| {
        let mut clocks = store.data_mut().clocks();
        Ok((if is_absolute {
            monotonic_clock::Host::subscribe_instant(&mut clocks, when)?
        } else {
            monotonic_clock::Host::subscribe_duration(&mut clocks, when)?
        },))
    })
}

fn define_poll(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    poll::add_to_linker_instance::<_, HasSelf<ResourceTable>>(instance, |slot| slot.guest_mut().table())?;
    instance.func_wrap_async(
        "poll-list",
        |mut store: Store<'_>, (list,): (Vec<Resource<DynPollable>>,)| {
            Box::new(
                async move { Ok((poll::Host::poll(store.data_mut().guest_mut().table(), list).await?,)) },
            )
        },
    )?;
    instance.func_wrap_async("poll-one", |mut store: Store<'_>, (one,): (Resource<DynPollable>,)| {
        Box::new(async move { poll::HostPollable::block(store.data_mut().guest_mut().table(), one).await })
    })
}

/// The resource `error` had no interface of its own yet.
fn define_streams(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    error::add_to_linker_instance::<_, HasSelf<ResourceTable>>(instance, |slot| slot.guest_mut().table())?;
    streams::add_to_linker_instance::<_, HasSelf<ResourceTable>>(instance, |slot| slot.guest_mut().table())
}
