//! The code that each HTTP request runs: the call of the guest, and its calls of `wasi:http` and `wasi:io`.
//!
//! Compiled for size it takes half as long again; all of this crate compiled for speed takes twice as long to build.
//! So it is only reached through [`HotCode`]. Generic, `async` and `#[inline]` functions are compiled in the crate that
//! uses them, and for the binary that is `sampan-wasm-hot`.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use wasmtime::component::{HasSelf, Linker, ResourceTable};
use wasmtime_wasi::p2::bindings::io;
use wasmtime_wasi_http::WasiBody;

use crate::guest::Guest;
use crate::handler::Handler;

/// The entry points of the code that each HTTP request runs.
#[derive(Clone, Copy)]
pub struct HotCode {
    /// Adds `wasi:http`, and replaces `wasi:io`.
    pub(crate) link: fn(&mut Linker<Guest>) -> wasmtime::Result<()>,
    pub(crate) respond: fn(&Arc<Handler>, Request<WasiBody>) -> BoxFuture<'_, Response<WasiBody>>,
}

impl HotCode {
    #[inline]
    pub(crate) fn compiled_by_caller() -> Self {
        Self { link, respond: |handler, request| Box::pin(handler.answer(request)) }
    }
}

#[inline]
fn link(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    type Table = HasSelf<ResourceTable>;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(linker)?;
    linker.allow_shadowing(true);
    io::poll::add_to_linker::<_, Table>(linker, Guest::table)?;
    io::streams::add_to_linker::<_, Table>(linker, Guest::table)?;
    linker.allow_shadowing(false);
    Ok(())
}
