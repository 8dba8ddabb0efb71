//! The types and traits that wasmtime generates from the interfaces' definitions. `Guest` implements each `Host` trait.
#![allow(unreachable_pub, dead_code, reason = "generated code")]

/// The interfaces of the SDK.
pub(crate) mod sdk {
    wasmtime::component::bindgen!({
        path: "../../sdk/wit",
        world: "sampan:guest/service",
        imports: { default: async | trappable },
        with: {
            "sampan:device/gpio.line": crate::host::device::gpio::Line,
            "sampan:device/serial.port": crate::host::device::serial::Port,
            "sampan:lan/udp.socket": crate::host::lan::Socket,
            "sampan:tls/client.session": tokio_rustls::rustls::ClientConnection,
            "sampan:tls/server.acceptor": crate::host::tls::server::Acceptor,
            "sampan:tls/server.session": tokio_rustls::rustls::ServerConnection,
            "wasi:i2c/i2c.i2c": crate::host::device::i2c::Bus,
            "wasi:io": wasmtime_wasi::p2::bindings::io,
            "wasi:keyvalue/atomics.cas": crate::host::store::wasi::Cas,
            "wasi:keyvalue/store.bucket": crate::host::store::Bucket,
        },
    });
}

/// The interfaces of wasmCloud and Spin that the SDK does not use.
pub(crate) mod compat {
    wasmtime::component::bindgen!({
        path: "wit/compat.wit",
        imports: { default: async | trappable },
        with: {
            "fermyon:spin/key-value.store": crate::host::store::Bucket,
            "spin:key-value/key-value.store": crate::host::store::Bucket,
            "wasi:keyvalue/store.bucket": crate::host::store::Bucket,
        },
    });
}

/// The interfaces of Spin and wasmCloud for databases, objects and secrets.
pub(crate) mod data {
    wasmtime::component::bindgen!({
        path: "wit/data.wit",
        imports: { default: async | trappable },
        with: {
            "fermyon:spin/sqlite.connection": crate::host::sqlite::Connection,
            "spin:sqlite/sqlite.connection": crate::host::sqlite::Connection,
            "wasi:blobstore/container.container": crate::host::blobs::Bucket,
            "wasi:blobstore/container.stream-object-names": crate::host::blobs::Listing,
            "wasi:blobstore/types.incoming-value": crate::host::blobs::Download,
            "wasi:blobstore/types.outgoing-value": crate::host::blobs::Upload,
            "wasi:io": wasmtime_wasi::p2::bindings::io,
            "wasmcloud:secrets/store.secret": crate::host::secrets::Secret,
        },
    });
}

/// The toolbox's own interface.
pub(crate) mod toolbox {
    wasmtime::component::bindgen!({
        path: "../../modules/toolbox/wit",
        interfaces: "import sampan:toolbox/container;",
        imports: { default: async | trappable },
    });
}
