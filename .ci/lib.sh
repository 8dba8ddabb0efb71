# Shared by the checks: sourced by .ci/run and .ci/deep.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0

say() { printf '\n== %s (%s)\n' "$*" "$(date +%T)"; }
# not_checked TEXT: reports a check that this machine cannot run. With CI=true that is a failure.
not_checked() { echo "NOT CHECKED: $*"; [ "${CI:-}" != true ] || exit 1; }
need() { command -v "$1" >/dev/null || { echo "missing: $1 ($2)"; exit 1; }; }
# install PROGRAM PACKAGE...: Debian packages, where the program is missing.
install() {
  command -v "$1" >/dev/null && return
  shift
  [ -n "${updated:-}" ] || { apt-get update -q; updated=1; }
  apt-get install -qy "$@"
}
# A container runtime, a registry, and the programs that the tests' Linux images are made of.
install_linux() {
  install containerd containerd runc; install docker-registry docker-registry; install ip iproute2
  install /bin/busybox busybox-static; install /usr/sbin/nginx nginx-light; install /usr/bin/redis-server redis-server
  install /usr/bin/python3 python3; install openssl openssl
}
# as_user COMMAND...: see .ci/as-user.
as_user() {
  install ip iproute2
  if unshare --mount --net true 2>/dev/null; then
    .ci/as-user "$@"
  else
    not_checked "that an ordinary user can run this, and that it leaves no trace (this machine allows no namespaces)"
    "$@"
  fi
}
# The guests' own tests, which run natively. Crates without tests are left out: their bindings are slow to compile.
guest_tests() {
  local manifest=(--locked --manifest-path modules/Cargo.toml) packages
  packages=$(git grep -lF '#[test]' -- 'modules/*.rs' | sed -E 's|modules/([^/]*)/.*|--package=\1|' | sort -u)
  cargo fetch --quiet "${manifest[@]}"
  CARGO_PROFILE_DEV_DEBUG=false as_user cargo test "${manifest[@]}" --target-dir target/guests $packages
}
# isolated COMMAND...: in a network namespace that has only the loopback interface.
isolated() {
  install ip iproute2
  unshare --net sh -c 'ip link set lo up && exec "$@"' sh "$@"
}
# as_root COMMAND...: tests whose clusters keep root's privileges, and add routes.
as_root() {
  if unshare --net true 2>/dev/null; then
    SAMPAN_TEST_AS_ROOT=1 CARGO_NET_OFFLINE=true isolated "$@"
  else
    not_checked "clusters with root's privileges (this machine allows no network namespaces)"
  fi
}
# faults BINARY COUNT: servers in network namespaces of their own, under faults. Also needs loop devices.
faults() {
  install ip iproute2; install nft nftables; install mkfs.ext4 e2fsprogs; install faketime faketime
  local disk skipped machine="sampan-ci-$$"
  disk=$(mktemp -d)
  truncate -s 8M "$disk/image" && mkfs.ext4 -q "$disk/image" && mkdir "$disk/mount"
  if ip netns add "$machine" 2>/dev/null && ip netns del "$machine" &&
    mount -o loop "$disk/image" "$disk/mount" 2>/dev/null && umount "$disk/mount"; then
    target/debug/sampan-bench faults --sampan "$1" --faults "$2" | tee "$disk/output"
    # The benchmark leaves out the faults that this machine does not support, and names them.
    if skipped=$(grep '^skipped: ' "$disk/output"); then not_checked "some faults ($skipped)"; fi
  else
    not_checked "servers under faults (this machine allows no network namespaces, or no loop devices)"
  fi
  rm -r "$disk"
}
# An application on a server and two agents, each in a network namespace of its own; a start on a full disk.
application() {
  install ip iproute2
  local machine="sampan-ci-$$"
  if ip netns add "$machine" 2>/dev/null && ip netns del "$machine"; then
    cargo test --workspace --test all -- --ignored --test-threads 1 application:: a_first_start_on_a_full_disk
  else
    not_checked "an application on several machines, a full disk (this machine allows no network namespaces)"
  fi
}
# network_scenario KUBECTL PART...: parts of .ci/network-scenario.
network_scenario() {
  install ip iproute2; install nft nftables; install ping iputils-ping; install python3 python3
  if [ -e /proc/net/if_inet6 ] && unshare --mount --net true 2>/dev/null; then
    for part in "${@:2}"; do .ci/network-scenario target/debug/sampan "$1" "$part"; done
  else
    not_checked "the network (this machine allows no network namespaces, or has no IPv6)"
  fi
}
# cross_toolchain [TARGET...]: what `tools/dist/build TARGET` needs, in the cache. The PATH stays as it is.
cross_toolchain() {
  install python3 python3 python3-pip python3-venv
  tools/dist/toolchain "$@"
}
need cargo "install Rust with rustup"
need cc "install a C compiler"
install curl curl
install git git
