# What the forwarder's scenarios need. They source it with the binary of sampan as their first argument.
# shellcheck shell=bash disable=SC2034
sampan=$(realpath "$1")
[ -z "${MODULE:-}" ] || MODULE=$(realpath "$MODULE")
# shellcheck source=.ci/setup/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../setup/lib.sh"

# database PROGRAM PACKAGE: puts a program of Debian on the PATH. Installing its package would start it as a service.
database() {
  local directory=$cache/$2
  PATH=$PATH:$directory/root/usr/bin
  ! type -P "$1" >/dev/null || return 0
  # This also updates the lists of packages.
  apt_install libzstd1
  rm -rf "$directory"
  mkdir -p "$directory"
  (cd "$directory" && apt-get -q download "$2" >&2 && dpkg-deb --extract ./*.deb unpacked && mv unpacked root)
}

install python3 python3
database influxd influxdb
