//! Wasmtime's functions of WASI for components, compiled once.
//!
//! These functions are generic over the data of a store, so Rust compiles them in the crate that names its type. With a
//! [`Slot`] as that type, an edit of `sampan-wasm` does not compile them again.

use std::any::Any;

use wasmtime::component::Linker;
use wasmtime_wasi::{WasiCtxView, WasiView};
use wasmtime_wasi_http::{WasiHttpCtxView, WasiHttpView};

/// The host's state of an instance.
pub trait State: WasiView + WasiHttpView + Any {}

/// The data of a component's store.
pub struct Slot(pub Box<dyn State>);

impl WasiView for Slot {
    #[inline]
    fn ctx(&mut self) -> WasiCtxView<'_> {
        self.0.ctx()
    }
}

impl WasiHttpView for Slot {
    #[inline]
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        self.0.http()
    }
}

/// Defines WASI 0.2 with HTTP, and also 0.3 if the linker's engine supports it.
///
/// # Errors
/// When the linker has one of the functions already.
pub fn add_to_linker(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
    wasmtime_wasi::p2::add_to_linker_async(linker)?;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(linker)?;
    if linker.engine().get_concurrency_support() {
        wasmtime_wasi::p3::add_to_linker(linker)?;
        wasmtime_wasi_http::p3::add_to_linker(linker)?;
    }
    Ok(())
}
