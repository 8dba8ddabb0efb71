#!/bin/sh
set -e
command -v go >/dev/null || { echo "go was not found: install Go 1.24 or later from https://go.dev/dl" >&2; exit 1; }
# Go would keep an existing module, with what is appended below.
rm -f app.wasm
export GOOS=wasip1 GOARCH=wasm
if go list -deps | grep -qx "$(go list -m)/internal/abi"; then
  # With HTTP or SQLite the program is a component, whose exit code is 0 or 1. run.go has its entry point.
  go build -buildmode=c-shared -tags component -trimpath -ldflags=-checklinkname=0 -o app.wasm
  # A custom section with the types of the imports and the export, from which sampan makes the component.
  cat support/component-type.bin >>app.wasm
else
  go build -trimpath -o app.wasm
fi
