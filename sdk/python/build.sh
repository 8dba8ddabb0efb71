#!/bin/sh
set -e
mkdir -p build
componentize-py -d ../wit -w command componentize app -o build/program.wasm
wac plug build/program.wasm --plug ../../modules/dist/library.wasm -o build/sample.wasm
