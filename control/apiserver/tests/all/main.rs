//! Behaviour of the API server: in process through `kube::Client` and raw requests, and over TLS.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests fail loudly"
)]

mod access;
mod aggregation;
mod apply;
mod bad_input;
mod conversions;
mod custom_resources;
mod decodable;
mod deletion;
mod discovery;
mod encryption;
mod es256;
mod escalation;
mod events;
mod evictions;
mod extension;
mod harness;
mod ingresses;
mod kinds;
mod limits;
mod lists;
mod newer_fields;
mod nodes;
mod objects;
mod old_charts;
mod own_kinds;
mod pod_security;
mod pods;
mod policies;
mod port_forward;
mod quota;
mod replicas;
mod services;
mod sites;
mod storage;
mod stored_form;
mod stubs;
mod tls;
mod usage;
mod users;
mod views;
mod watches;
mod webhooks;
