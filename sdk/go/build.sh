#!/bin/sh
set -e
mkdir -p build
wit-bindgen go ../wit --world command --out-dir build
mkdir -p build/export_wasi_cli_run
cp ./*.go build/export_wasi_cli_run/
(
  cd build
  # GO_PKG names a local copy of the bindings' support package, for machines without a network.
  if [ -n "${GO_PKG:-}" ]; then go mod edit -replace "go.bytecodealliance.org/pkg=$GO_PKG"; fi
  GOOS=wasip1 GOARCH=wasm go build -buildmode=c-shared -mod=mod -buildvcs=false -ldflags='-s -checklinkname=0' -o core.wasm
)
# jco embeds only from a package that has a single world.
mkdir -p build/wit/deps
cp ../wit/*.wit ../wit/deps/*.wit build/wit/deps/
echo 'package local:app; world app { include sampan:guest/command@0.1.1; }' >build/wit/app.wit
jco embed build/core.wasm --wit build/wit -o build/typed.wasm
jco new build/typed.wasm --wasi-reactor -o build/program.wasm
wac plug build/program.wasm --plug ../../modules/dist/library.wasm -o build/sample.wasm
