# What tools/dist/build and tools/dist/toolchain share.
# shellcheck shell=bash disable=SC2034

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# The private toolchain: cargo-zigbuild and Zig in python/ and python-macos/, and qemu-user in qemu/.
cross=${SAMPAN_CROSS_TOOLCHAIN:-${XDG_CACHE_HOME:-$HOME/.cache}/sampan-ci/cross}

fail() { echo "error: $*" >&2; exit 1; }

# select_zig TARGET: sets the directory `python` of the target's Zig, and its `python_lock`.
# docs/contributing/platforms.md says why there are two.
select_zig() {
  local suffix=
  [[ $1 != *-darwin ]] || suffix=-macos
  python=$cross/python$suffix python_lock=$root/tools/dist/requirements$suffix.txt
}

# is_installed DIRECTORY LOCK: the lock file is copied last, so that an interrupted installation is repeated.
is_installed() { cmp -s "$1/installed" "$2"; }

# has_std TARGET: whether the rustc on the PATH has a compiled standard library for the target.
has_std() {
  local libraries
  libraries=$(rustc --print target-libdir --target "$1") || fail "rustc does not know the target \"$1\""
  compgen -G "$libraries/libstd-*.rlib" >/dev/null
}

# find_qemu PROCESSOR: prints the path of qemu-user for it, or nothing.
find_qemu() {
  PATH=$PATH:$cross/qemu/usr/bin type -P "qemu-$1" "qemu-$1-static" | head -n 1 || true
}
