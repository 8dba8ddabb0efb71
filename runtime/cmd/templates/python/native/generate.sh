#!/bin/sh
# Compiles native.c to ../support/native.base64, so that a project needs no C compiler. It needs zig: `pip install ziglang`.
set -eu
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
python3 -m ziglang cc -target wasm32-wasi -mcpu=mvp+bulk_memory -O2 -g0 -fPIC -fvisibility=hidden -c native.c -o "$work/native.o"
python3 -m ziglang wasm-ld --shared --experimental-pic --unresolved-symbols=import-dynamic --strip-all "$work/native.o" -o "$work/native.so"
base64 <"$work/native.so" >../support/native.base64
