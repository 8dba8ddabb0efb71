#!/bin/sh
set -e
command -v go >/dev/null || { echo "go was not found: install Go 1.24 or later from https://go.dev/dl" >&2; exit 1; }
# Go would keep an existing module, with what is appended below.
rm -f app.wasm
GOOS=wasip1 GOARCH=wasm go build -buildmode=c-shared -trimpath -ldflags=-checklinkname=0 -o app.wasm
# A custom section with the types of the imports and the export, from which sampan makes a component.
cat support/component-type.bin >>app.wasm
