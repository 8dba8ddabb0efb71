//! Assembles this machine's node for a server or an agent: its network, services, DNS, images, runtimes and kubelet.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod content;
mod endpoints;
pub mod leftovers;
pub mod linux;
mod local_ports;
mod local_services;
mod mdns;
pub mod node;
mod paced_images;
pub mod ranges;
mod releases;
mod resolver;
mod services;
mod stand_in;
mod static_pods;
