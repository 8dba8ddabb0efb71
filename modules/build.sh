#!/usr/bin/env bash
# build.sh [GUEST...]: builds the guests, all without a name, and lays them out in dist/ (or in $OUT). The compiled files
# are committed, so this is only needed after a change of a guest. Digests differ between compilers; behaviour may not.
set -euo pipefail
cd "$(dirname "$0")"
out=${OUT:-$PWD/dist}
env=$(../tools/wasm-target.sh)
eval "$env"

# A stack of 128 KiB instead of 1 MiB keeps instances small, and SHA-2 without unrolled loops keeps modules small. The modules
# contain no paths of this machine.
export RUSTFLAGS="-C link-arg=-zstack-size=131072 --cfg sha2_backend_soft=\"compact\" --remap-path-prefix=$PWD=/modules --remap-path-prefix=$(dirname "$PWD")/sdk=/sdk --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo"

# build GUEST TARGET FILE
build() {
  cargo build --locked --release --target "$2" --package "$1"
  install -D -m 644 "${CARGO_TARGET_DIR:-target}/$2/release/${1//-/_}.wasm" "$out/$3.wasm"
}

[ $# -gt 0 ] || set -- */Cargo.toml
for guest in "${@%/Cargo.toml}"; do
  case $guest in
    # Scripts nest: the shell needs a deeper stack.
    toolbox) RUSTFLAGS="$RUSTFLAGS -C link-arg=-zstack-size=2097152" build toolbox wasm32-wasip2 toolbox ;;
    # The compressor's state passes through the stack.
    forward | site) RUSTFLAGS="$RUSTFLAGS -C link-arg=-zstack-size=524288" build "$guest" wasm32-wasip2 "$guest" ;;
    # SQLite is written in C: it needs clang and the headers of wasi-libc.
    sqlite) CC_wasm32_wasip1=${WASI_CC:-clang} CFLAGS_wasm32_wasip1="-isystem ${WASI_HEADERS:-/usr/include/wasm32-wasi}" \
      LIBSQLITE3_FLAGS="-USQLITE_ENABLE_LOAD_EXTENSION -USQLITE_ENABLE_FTS3 -DSQLITE_OMIT_LOAD_EXTENSION -DHAVE_PREAD -DHAVE_PWRITE" \
      RUSTFLAGS="$RUSTFLAGS -C link-arg=-zstack-size=524288" build sqlite wasm32-wasip1 sqlite ;;
    # So is QuickJS. Small functions take a node less memory to compile.
    # The checksum makes Cargo notice a change of the header. The addresses are compressed as for opcua.
    # It makes its own stack. Passwords wait for SHA-2, so that keeps its unrolled loops.
    js) npm ci --prefix js --ignore-scripts --no-audit --no-fund --silent
      CC_wasm32_wasip2=${WASI_CC:-clang} \
      CFLAGS_wasm32_wasip2="--target=wasm32-wasi -isystem ${WASI_HEADERS:-/usr/include/wasm32-wasi} -Oz -finline-hint-functions
        -mbulk-memory -msign-ext -mnontrapping-fptoint -include $PWD/js/stack.h -DSTACK_H=$(cksum <js/stack.h | tr ' ' _)" \
      RUSTFLAGS="${RUSTFLAGS/--cfg sha2_backend_soft=\"compact\"/} -C link-arg=-zstack-size=32768 -C link-arg=--compress-relocations" build js wasm32-wasip2 js ;;
    # The linker otherwise pads each address, which would take the module beyond the size of a built-in image.
    opcua) RUSTFLAGS="$RUSTFLAGS -C link-arg=--compress-relocations" build opcua wasm32-wasip2 opcua ;;
    *) build "$guest" wasm32-wasip2 "$guest" ;;
  esac
  [ "$guest" != testguest ] || build testguest wasm32-wasip1 testguest-core
  [ -n "${OUT:-}" ] || ../.ci/checks/source-hash write "modules/$guest"
done
ls -l "$out"
