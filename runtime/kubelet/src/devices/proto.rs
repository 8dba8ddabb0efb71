//! The device plugin API, generated from `proto/`.
#![allow(missing_docs, clippy::all, clippy::pedantic, clippy::restriction, reason = "generated")]

tonic::include_proto!("v1beta1");
