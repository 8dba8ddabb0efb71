# Shared by the checks: sourced by .ci/run, .ci/deep and the scripts that install something.
set -euo pipefail
# A relative path would name another directory after each `cd`.
[ -z "${CARGO_TARGET_DIR:-}" ] || CARGO_TARGET_DIR=$(realpath -m "$CARGO_TARGET_DIR")
script=$(realpath "$0")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0
# The scenarios in Python import their harness from there, and mypy finds it there.
export PYTHONPATH=$PWD/.ci/harness MYPYPATH=$PWD/.ci/harness PYTHONDONTWRITEBYTECODE=1
# Debian leaves these out of an ordinary user's PATH.
[[ :$PATH: == *:/usr/sbin:* ]] || PATH+=:/usr/sbin:/sbin
cache=${XDG_CACHE_HOME:-$HOME/.cache}/sampan-ci
unchecked=()

say() { printf '\n== %s (%s)\n' "$*" "$(date +%T)"; }
# not_checked TEXT: reports a check that this machine cannot run. With CI=true that is a failure.
not_checked() { echo "NOT CHECKED: $*"; unchecked+=("$*"); [ "${CI:-}" != true ] || exit 1; }
# The last lines of a run without a failure.
summarize() {
  if [ "${#unchecked[@]}" = 0 ]; then say "all checks passed"; return; fi
  say "no check failed, but some could not run"
  printf 'NOT CHECKED: %s\n' "${unchecked[@]}"
}
need() { command -v "$1" >/dev/null || { echo "missing: $1 ($2)" >&2; exit 1; }; }
# become_root ARGUMENT...: starts the calling script again under sudo, if there is one. Most checks need root, and cargo must
# see the same paths in all of them, or it compiles everything again. At the end the user owns what root has created.
become_root() {
  if [ "$EUID" != 0 ] && command -v sudo >/dev/null; then
    mkdir -p "$target" "${CARGO_HOME:-$HOME/.cargo}"
    # Without the XDG variables, root's downloads go to root's home and not to the user's.
    exec sudo --preserve-env --set-home env -u XDG_CACHE_HOME -u XDG_CONFIG_HOME -u XDG_DATA_HOME -u XDG_RUNTIME_DIR \
      PATH="$PATH" CARGO_HOME="${CARGO_HOME:-$HOME/.cargo}" RUSTUP_HOME="${RUSTUP_HOME:-$HOME/.rustup}" \
      SAMPAN_CI_OWNER="$EUID:$(id -g)" "$script" "$@"
  fi
  trap restore_owner EXIT
}
# A shared directory that is not the user's stays as it is. Not all new files are root's: npm keeps the owners in some archives.
restore_owner() {
  local directory
  [ -n "${SAMPAN_CI_OWNER:-}" ] || return 0
  for directory in "$PWD" "$target" "$CARGO_HOME"; do
    [ "$(stat -c %u "$directory")" != "${SAMPAN_CI_OWNER%:*}" ] || chown -hR "$SAMPAN_CI_OWNER" "$directory"
  done
}
# apt_install ARGUMENT...: prints nothing on standard output, which some callers use for their result.
apt_install() {
  local apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qy)
  need apt-get "install the equivalent of these Debian packages: $*"
  [ "$EUID" = 0 ] || { need sudo "or install these packages as root: $*"; apt=(sudo "${apt[@]}"); }
  [ -n "${updated:-}" ] || { "${apt[@]}" update >&2; updated=1; }
  "${apt[@]}" install "$@" >&2
}
# install PROGRAM PACKAGE...: Debian packages, where the program is missing. A shell function of its name does not count.
install() { type -P "$1" >/dev/null || apt_install "${@:2}"; }
install_pip() { python3 -m pip --version >/dev/null 2>&1 || apt_install --no-install-recommends python3 python3-pip; }
# python_environment NAME: the packages of .ci/requirements/NAME.txt, in the virtual environment $cache/NAME.
# Only wheels are taken: a build from source would download its tools without hashes.
python_environment() {
  local directory=$cache/$1 requirements=.ci/requirements/$1.txt
  # The copy is made last, so that an interrupted installation is repeated.
  [ -x "$directory/bin/python" ] && cmp -s "$requirements" "$directory/installed" && return
  install_pip
  python3 -m venv --clear --without-pip "$directory"
  python3 -m pip --python "$directory/bin/python" -q --disable-pip-version-check install --no-compile --require-hashes \
    --only-binary :all: -r "$requirements" >&2
  cp "$requirements" "$directory/installed"
}
# rust_program CRATE VERSION SHA256: prints the path of a crate's program. With micromamba it is conda-forge's build for x86-64 Linux,
# which has that hash; otherwise it is compiled, which takes some minutes.
rust_program() {
  local root=$cache/$1-$2
  if [ ! -x "$root/bin/$1" ]; then
    rm -rf "$root"
    if command -v micromamba >/dev/null && [ "$(uname -sm)" = "Linux x86_64" ]; then
      micromamba create -y -p "$root" --override-channels -c conda-forge --no-deps "${1}[version=$2,sha256=$3]" >&2 || return
    else
      cargo install --quiet --locked --debug --root "$root" "$1@$2" >&2 || return
    fi
  fi
  echo "$root/bin/$1"
}
# conda_programs PROGRAM...: puts the programs of .ci/requirements/conda-linux-64.txt first on the PATH, if this is x86-64 Linux with
# micromamba. Returns whether the named ones are on the PATH then, which may also be the machine's own.
conda_programs() {
  local directory=$cache/conda lock=.ci/requirements/conda-linux-64.txt program
  if command -v micromamba >/dev/null && [ "$(uname -sm)" = "Linux x86_64" ]; then
    # The copy is made last, so that an interrupted installation is repeated.
    if ! cmp -s "$lock" "$directory/installed"; then
      rm -rf "$directory"
      micromamba create -q -y -p "$directory" --override-channels -c conda-forge --file "$lock" >&2 || exit 1
      cp "$lock" "$directory/installed"
    fi
    PATH=$directory/bin:$PATH
  fi
  for program; do command -v "$program" >/dev/null || return 1; done
}
has_node() { command -v npm >/dev/null && node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)'; }
install_node() {
  has_node && return
  conda_programs node && has_node && return
  echo "missing: Node.js 26 or later (Debian 12 has 18: install micromamba, or Node.js itself)" >&2
  exit 1
}
# A container runtime, a registry, and the programs that the tests' Linux images are made of.
install_linux() {
  install containerd containerd runc; install docker-registry docker-registry; install ip iproute2
  install /bin/busybox busybox-static; install /usr/sbin/nginx nginx-light; install /usr/bin/redis-server redis-server
  install /usr/bin/python3 python3; install openssl openssl
}
# What `sampan dev --linux` needs, and the programs of which .ci/usage/rootless-scenario makes its images.
install_rootless() {
  install rootlesskit rootlesskit; install slirp4netns slirp4netns; install newuidmap uidmap; install catatonit catatonit
  install containerd containerd runc; install /bin/busybox busybox-static; install /usr/sbin/nginx nginx-light; install ps procps
  install curl curl; install_postgres
}
install_postgres() { compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || apt_install --no-install-recommends postgresql; }
# as_user COMMAND...: see .ci/setup/as-user.
as_user() {
  if unshare --mount --net true 2>/dev/null; then
    .ci/setup/as-user "$@"
  else
    not_checked "that an ordinary user can run this, and that it leaves no trace (this machine allows no namespaces)"
    "$@"
  fi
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
install_for_faults() {
  install ip iproute2; install nft nftables; install mkfs.ext4 e2fsprogs; install faketime faketime
  install sysctl procps
}
# faults BINARY COUNT: servers in network namespaces of their own, under faults. Also needs loop devices.
faults() {
  install_for_faults
  local disk skipped machine="sampan-ci-$$"
  disk=$(mktemp -d)
  truncate -s 8M "$disk/image" && mkfs.ext4 -q "$disk/image" && mkdir "$disk/mount"
  if ip netns add "$machine" 2>/dev/null && ip netns del "$machine" &&
    mount -o loop "$disk/image" "$disk/mount" 2>/dev/null && umount "$disk/mount"; then
    "$target/debug/sampan-bench" faults --sampan "$1" --faults "$2" | tee "$disk/output"
    # The benchmark leaves out the faults that this machine does not support, and names them.
    if skipped=$(grep '^skipped: ' "$disk/output"); then not_checked "some faults ($skipped)"; fi
  else
    not_checked "servers under faults (this machine allows no network namespaces, or no loop devices)"
  fi
  rm -r "$disk"
}
# network_scenario KUBECTL PART...: parts of .ci/network/network-scenario.
network_scenario() {
  install nft nftables; install ping iputils-ping
  if [ -e /proc/net/if_inet6 ] && unshare --mount --net true 2>/dev/null; then
    for part in "${@:2}"; do .ci/network/network-scenario "$target/debug/sampan" "$1" "$part"; done
  else
    not_checked "the network (this machine allows no network namespaces, or has no IPv6)"
  fi
}
# cross_toolchain [TARGET...]: what `tools/dist/build TARGET` needs, in the cache. The PATH stays as it is.
cross_toolchain() {
  install_pip
  tools/dist/toolchain "$@"
}
need cargo "install Rust with rustup, and start this script without sudo"
install cc --no-install-recommends gcc libc6-dev
install curl curl ca-certificates
install git git
# Cargo's build directory, which CARGO_TARGET_DIR or a configuration file may have moved.
target=$(cargo metadata --no-deps --offline --format-version 1 | sed -E 's/.*"target_directory":"([^"]*)".*/\1/')
