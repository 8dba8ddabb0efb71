#!/bin/sh
# Builds the project's crate. The arguments go to cargo.
set -e
command -v cargo >/dev/null || { echo "cargo was not found: install Rust from https://rustup.rs" >&2; exit 1; }
[ -d "$("${RUSTC:-rustc}" --print target-libdir --target wasm32-wasip2)" ] ||
  { echo "Rust's target for WebAssembly is missing: run 'rustup target add wasm32-wasip2'" >&2; exit 1; }
cargo build --release --target wasm32-wasip2 --target-dir target "$@"
