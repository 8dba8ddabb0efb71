#!/bin/sh
# Compiles the project to app.wasm. The arguments go to the compiler.
set -e
# Any compiler with a WASI target does: clang with wasi-sdk, or zig.
if command -v zig >/dev/null; then cc=${CC:-zig cc}; else cc=${CC:-python3 -m ziglang cc}; fi
echo "#include <stdio.h>" | $cc -target wasm32-wasi -E -xc - >/dev/null 2>&1 ||
  { echo "'$cc' is not a C compiler for WASI: run 'pip install ziglang', or set CC to the clang of wasi-sdk" >&2; exit 1; }
# Every C file of the project is compiled, also in directories. A venv may have zig, with C files of its own.
# The stack counts towards the memory limit, and zig's default is 16 MiB.
# shellcheck disable=SC2086
find . \( -name '.?*' -o -name venv \) -prune -o -name '*.c' -print0 | sort -z |
  xargs -0 $cc -target wasm32-wasi "-mexec-model={model}" -Wl,-z,stack-size=1048576 -Os -g -I. -o app.wasm "$@"
# A custom section with the types of the imports and exports. If the program uses them, sampan makes a component of it.
cat support/component-type.bin >>app.wasm
