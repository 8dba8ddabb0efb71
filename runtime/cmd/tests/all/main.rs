//! Black-box tests: the built binary with a real client over TLS.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "tests fail loudly"
)]

mod agents;
mod api;
mod application;
mod auto_restore;
mod bundles;
mod card;
mod claim_backups;
mod claims;
mod clocks;
mod cluster;
mod command_line;
mod containerd;
mod damage;
mod dashboard;
mod data_plan;
mod dev_clusters;
mod diagnosis;
mod distribution;
mod dual_stack;
mod embedded;
mod embedded_firmware;
#[cfg(target_os = "linux")]
mod embedded_process;
#[path = "../../../../control/apiserver/tests/all/es256.rs"]
mod es256;
mod etcd;
mod examples;
mod exec;
mod faults;
mod identities;
mod inside;
mod install;
mod kube_apiserver;
mod kubectl;
mod lab;
mod local_registry;
mod log_storage;
mod machine;
mod manifests;
mod metrics;
mod mistakes;
mod names;
mod needs_linux;
mod neighbours;
mod node_directory;
mod nodes;
mod operator;
mod outside;
mod placement;
mod plans;
mod pod_traffic;
mod pods;
mod preload;
mod privileges;
mod problem_list;
mod problems;
mod production;
mod proxies;
mod releases;
mod releases_charts;
mod releases_data;
mod releases_random;
mod releases_registry;
mod releases_sites;
mod request;
mod restart;
mod restores;
mod revocation;
mod scaling;
mod sdk;
mod secrets_at_rest;
mod self_upgrade;
mod servers;
mod shared_code;
mod signed_content;
mod small_machine;
mod snapshots;
mod unattended;
mod upgrade;
