#!/bin/sh
# Writes the custom sections with the types that the projects in C import and export. Needs jco.
set -eu
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
mkdir -p "$work/wit/deps"
cp ../wit/wasi/*.wit "$work/wit/deps/"
for package in cli messaging spin sqlite; do cp "../../../../sdk/wit/deps/$package.wit" "$work/wit/deps/"; done

# section ITEMS: prints what an empty module with HTTP, SQLite and these items of a world has after its header of eight bytes.
section() {
  common="import wasi:http/outgoing-handler@0.2.12; import sampan:sqlite/streaming@0.1.0;"
  echo "package local:app; world app { $common $1 }" >"$work/wit/world.wit"
  printf '\000asm\001\000\000\000' >"$work/empty.wasm"
  jco embed "$work/empty.wasm" --wit "$work/wit" -o "$work/typed.wasm" >&2
  tail -c +9 "$work/typed.wasm"
}
section 'export wasi:http/incoming-handler@0.2.12;' >http.bin
section 'import wasmcloud:messaging/consumer@0.2.0; export wasmcloud:messaging/handler@0.2.0;' >messages.bin
section '' >command.bin
