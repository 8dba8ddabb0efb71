#!/bin/sh
# Writes the custom sections with the types that the projects in Go import and export. Needs jco.
set -eu
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
mkdir -p "$work/wit/deps"
wasi=$(cargo metadata --format-version 1 | grep -o '"manifest_path":"[^"]*/wasmtime-wasi-[0-9][^"]*' | cut -d'"' -f4)
cp "${wasi%/*}"/src/p2/wit/deps/*.wit "$work/wit/deps/"
for package in cli lifecycle messaging spin sqlite; do
  # All pollables must be of one type.
  sed 's|wasi:io/poll@0.2.0|wasi:io/poll@0.2.12|' "../../../../../sdk/wit/deps/$package.wit" >"$work/wit/deps/sampan-$package.wit"
done

# section ITEMS: prints what an empty module with the common imports and these items of a world has after its header of eight bytes.
section() {
  cat >"$work/wit/world.wit" <<END
package local:app;
world app {
  include wasi:sockets/imports@0.2.12;
  import wasi:cli/exit@0.2.12;
  import sampan:lifecycle/shutdown@0.1.0;
  import sampan:sqlite/streaming@0.1.0;
  $1
}
END
  printf '\000asm\001\000\000\000' >"$work/empty.wasm"
  jco embed "$work/empty.wasm" --wit "$work/wit" -o "$work/typed.wasm" >&2
  tail -c +9 "$work/typed.wasm"
}
section 'export wasi:cli/run@0.2.0;' >command.bin
section 'import wasmcloud:messaging/consumer@0.2.0; export wasmcloud:messaging/handler@0.2.0;' >messages.bin
