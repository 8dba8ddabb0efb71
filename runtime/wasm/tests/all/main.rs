//! Behaviour of the runtime, with guests written in WebAssembly's text format.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests fail loudly"
)]

mod baseline;
mod commands;
mod compile;
mod conformance;
mod cpu;
mod data;
mod devices;
mod errands;
mod exec;
mod files;
mod guests;
mod http;
mod images;
mod interfaces;
mod limits;
mod logs;
mod messages;
mod mqtt_tls;
mod node;
mod oci;
mod outgoing;
mod policies;
mod programs;
mod records;
mod registries;
mod self_test;
mod services;
mod sockets;
mod spin;
mod spin_adapters;
mod standby;
mod stop;
mod storage;
mod text;
mod tls_server;
mod toolbox;
mod traces;
mod volumes;

#[global_allocator]
static ALLOCATOR: sampan_wasm::CountingAllocator<std::alloc::System> =
    sampan_wasm::CountingAllocator(std::alloc::System);
