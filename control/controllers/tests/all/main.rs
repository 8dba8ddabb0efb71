//! The controllers against the real API server in process, and a node that is played by a task.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests fail loudly"
)]

mod account_tokens;
mod api_service;
mod autoscaler;
mod cluster;
mod custom_resources;
mod daemon_sets;
mod deployments;
mod disruption;
mod endpoints;
mod garbage;
mod jobs;
mod load_balancers;
mod next_images;
mod nodes;
mod quotas;
mod replica_sets;
mod settings;
mod simulation;
mod site_rules;
mod site_view;
mod stateful_sets;
mod volumes;
