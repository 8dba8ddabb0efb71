#!/bin/sh
set -e
mkdir -p build
wit-bindgen go ../wit --world program --out-dir build
rm build/wit_exports.go
cp main.go build/
(
  cd build
  # GO_PKG names a local copy of the bindings' support package, for machines without a network.
  if [ -n "${GO_PKG:-}" ]; then go mod edit -replace "go.bytecodealliance.org/pkg=$GO_PKG"; fi
  GOOS=wasip1 GOARCH=wasm go build -mod=mod -buildvcs=false -ldflags='-s -checklinkname=0' -o core.wasm
)
# jco embeds only from a package that has a single world.
mkdir -p build/wit/deps
cp ../wit/*.wit ../wit/deps/*.wit build/wit/deps/
echo 'package local:app; world app { include sampan:guest/program@0.1.0; }' >build/wit/app.wit
jco embed build/core.wasm --wit build/wit -o build/typed.wasm
jco new build/typed.wasm --wasi-command -o build/program.wasm
wac plug build/program.wasm --plug ../../modules/dist/library.wasm -o build/sample.wasm
