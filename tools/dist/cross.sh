# What tools/dist/build and tools/dist/toolchain share.
# shellcheck shell=bash disable=SC2034

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# The private toolchain: cargo-zigbuild and Zig in python/, and in rust/ the compiler for targets that the user's Rust lacks.
cross=${SAMPAN_CROSS_TOOLCHAIN:-${XDG_CACHE_HOME:-$HOME/.cache}/sampan-ci/cross}

fail() { echo "error: $*" >&2; exit 1; }

# has_std TARGET: whether the rustc on the PATH has a compiled standard library for the target.
has_std() {
  local libraries
  libraries=$(rustc --print target-libdir --target "$1") || fail "rustc does not know the target \"$1\""
  compgen -G "$libraries/libstd-*.rlib" >/dev/null
}
