#!/bin/sh
set -e
mkdir -p build
jco componentize app.js --wit ../wit -n command --disable http fetch-event -o build/program.wasm
wac plug build/program.wasm --plug ../../modules/dist/library.wasm -o build/sample.wasm
