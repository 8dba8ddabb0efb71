//! Lets a guest of WASI 0.2 drop a request before its headers. wasmtime traps then, but languages with a garbage collector drop
//! their resources in any order.

use sampan_wasi::Slot;
use wasmtime::StoreContextMut;
use wasmtime::component::{LinkerInstance, Resource};
use wasmtime_wasi_http::WasiHttpView as _;
use wasmtime_wasi_http::p2::bindings::http::types::{HostIncomingRequest, IncomingRequest};

/// Replaces the function in an instance of `wasi:http/types`.
pub(crate) fn define(types: &mut LinkerInstance<'_, Slot>) -> wasmtime::Result<()> {
    types.func_wrap(
        "[method]incoming-request.headers",
        |mut store: StoreContextMut<'_, Slot>, (this,): (Resource<IncomingRequest>,)| {
            let mut http = store.data_mut().http();
            let child = HostIncomingRequest::headers(&mut http, this)?;
            let headers = http.table.delete(child)?;
            Ok((http.table.push(headers)?,))
        },
    )
}
