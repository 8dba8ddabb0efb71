//! Gets and renews the certificates of Ingresses by ACME. The leader of the servers runs it.
//!
//! The Secret `acme` in `kube-system` turns it on ([`settings`]). For each Secret that an annotated Ingress names, [`decide`]
//! tells whether to order, and [`order`] does so, with the HTTP challenge or one of the DNS challenges of [`dns`]. All state is
//! in that Secret, so neither a restart nor another leader repeats an order before its time.

mod controller;
mod decide;
mod dns;
mod error;
mod http;
mod order;
mod settings;

pub use controller::run;
