#!/bin/sh
# Installs sampan from a release: picks the archive for this machine, verifies it, and replaces the program atomically.
# It needs tar, gzip, awk, curl or wget, and OpenSSL 3 or ssh-keygen of OpenSSH 8.1. See docs/installation.md.

# The shell reads the whole block before it runs any of it, so a script whose download was cut does nothing.
{
set -eu

# tools/dist/release fills these in: the public key as the one line of its PEM file, and the release's address.
RELEASE_KEY=''
RELEASE_URL=''

usage() {
  cat <<END
Usage: install.sh [--from URL|DIR] [--key FILE] [--dir DIR] [--target TARGET]

  --from URL|DIR   Base address or directory of the release's files${RELEASE_URL:+ [default: $RELEASE_URL]}
  --key FILE       Public key (PEM) that must have signed the release${RELEASE_KEY:+ [default: the key in this script]}
  --dir DIR        Where to put the program [default: /usr/local/bin if it is writable, else ~/.local/bin]
  --target TARGET  The build to install, such as aarch64-unknown-linux-musl [default: this machine's]
END
}

fail() { printf 'error: %s\n' "$*" >&2; exit 1; }
has() { command -v "$1" >/dev/null 2>&1; }

has_32_bit_userland() {
  case $(getconf LONG_BIT 2>/dev/null) in
    32) return 0 ;;
    64) return 1 ;;
  esac
  # The fifth byte of an ELF file is its class.
  [ "$(dd if=/bin/sh bs=1 skip=4 count=1 2>/dev/null)" = "$(printf '\001')" ]
}

detect_target() {
  system=$(uname -s) processor=$(uname -m)
  case $system/$processor in
    Linux/x86_64 | Linux/amd64) echo x86_64-unknown-linux-musl ;;
    Linux/aarch64 | Linux/arm64)
      if has_32_bit_userland; then echo armv7-unknown-linux-musleabihf; else echo aarch64-unknown-linux-musl; fi
      ;;
    Linux/armv7l | Linux/armv8l) echo armv7-unknown-linux-musleabihf ;;
    Linux/*) fail "unsupported processor $processor: releases are for x86-64, arm64 and armv7" ;;
    Darwin/*)
      # Under Rosetta, uname reports x86_64.
      [ "$processor" = arm64 ] || [ "$(sysctl -n hw.optional.arm64 2>/dev/null)" = 1 ] ||
        fail "unsupported processor $processor: on macOS, sampan needs Apple silicon"
      echo aarch64-apple-darwin
      ;;
    *) fail "unsupported system $system: sampan needs Linux or macOS; on Windows, use WSL2" ;;
  esac
}

# Prints the Ed25519 keys of a PEM file, one a line. Each begins with the same 12 bytes, which name the algorithm.
read_keys() {
  [ -r "$1" ] || fail "failed to read the key $1"
  # Without NUL and CR, a file in UTF-16 or from Windows reads like any other.
  tr -d '\000\r ' <"$1" | grep '^MCowBQYDK2VwAyEA[A-Za-z0-9+/]\{43\}=$' || fail "$1 has no Ed25519 public key in PEM"
}

# Converts a key to OpenSSH's format, whose header is 19 bytes long: in base64, that moves the key by two bits.
ssh_key() {
  echo "$1" | awk '{
    digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
    key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI"
    for (i = 17; i <= 59; i++) {
      digit = index(digits, substr($0, i, 1)) - 1
      key = key substr(digits, carry * 16 + int(digit / 4) + 1, 1)
      carry = digit % 4
    }
    print key
  }'
}

# fetch NAME: copies a file of the release to the work directory.
fetch() {
  case $from in
    http://* | https://*)
      if has curl; then
        curl -fsSL --connect-timeout 60 --speed-limit 1 --speed-time 60 -o "$work/$1" "$from/$1"
      elif has wget; then
        wget -q -O "$work/$1" "$from/$1"
      else
        fail "a download needs curl or wget"
      fi || fail "failed to download $from/$1"
      ;;
    *) cat <"${from#file://}/$1" >"$work/$1" || fail "failed to copy $from/$1" ;;
  esac
}

# Succeeds only if one of the keys has signed SHA256SUMS. The tool is chosen by the machine, never by the files that are served.
verify_signature() {
  # OpenSSL 1.1 and the LibreSSL of macOS lack this option.
  if openssl pkeyutl -help 2>&1 | grep -q -e -rawin; then
    fetch SHA256SUMS.sig
    for key in $keys; do
      printf '%s\n' '-----BEGIN PUBLIC KEY-----' "$key" '-----END PUBLIC KEY-----' >"$work/key"
      openssl pkeyutl -verify -rawin -pubin -inkey "$work/key" -in "$work/SHA256SUMS" -sigfile "$work/SHA256SUMS.sig" \
        >/dev/null 2>&1 && return
    done
  elif ssh-keygen -Y 2>&1 | grep -q -e '-Y verify'; then
    fetch SHA256SUMS.sshsig
    for key in $keys; do echo "release $(ssh_key "$key")"; done >"$work/signers"
    ssh-keygen -Y verify -f "$work/signers" -I release -n sampan-release -s "$work/SHA256SUMS.sshsig" \
      <"$work/SHA256SUMS" >/dev/null 2>&1 && return
  else
    fail "verifying the signature needs OpenSSL 3, or ssh-keygen of OpenSSH 8.1 or later"
  fi
  fail "invalid signature of SHA256SUMS: the file was changed, or signed with another key"
}

sha256() {
  if has sha256sum; then sha256sum; elif has shasum; then shasum -a 256; else openssl dgst -sha256 -r; fi <"$1" |
    awk '{ print $1 }'
}

parse_options() {
  from=$RELEASE_URL keys=$RELEASE_KEY directory='' target=''
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help) usage; exit ;;
      --from=* | --key=* | --dir=* | --target=*) option=${1%%=*} value=${1#*=} ;;
      --from | --key | --dir | --target) option=$1 value=${2:-}; [ $# -lt 2 ] || shift ;;
      *) usage >&2; fail "unknown option $1" ;;
    esac
    shift
    [ -n "$value" ] || fail "$option needs a value"
    case $option in
      --from) from=${value%/} ;;
      --key) keys=$(read_keys "$value") ;;
      --dir) directory=$value ;;
      --target) target=$value ;;
    esac
  done
  [ -n "$from" ] || fail "name the release's address or directory with --from"
  [ -n "$keys" ] || fail "this copy of install.sh has no key: name the release's public key with --key"
  [ -n "$target" ] || target=$(detect_target)
  if [ -z "$directory" ]; then
    if [ -w /usr/local/bin ] || [ "$(id -u)" = 0 ]; then directory=/usr/local/bin; else directory=${HOME:?}/.local/bin; fi
  fi
  case $directory in /*) ;; *) directory=$PWD/$directory ;; esac
}

parse_options "$@"
[ ! -d "$directory/sampan" ] || fail "$directory/sampan is a directory"
# The work directory lies beside the program, because a rename is atomic only within one file system, and /tmp may be in RAM.
umask 022
work=$(mkdir -p "$directory" && mktemp -d "$directory/.sampan-install.XXXXXX") ||
  fail "failed to write to $directory: run this as root, or name another directory with --dir"
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
# What a power cut or kill -9 has left of earlier runs.
find "$directory"/.sampan-install.* -prune -mtime +0 -exec rm -rf {} \; 2>/dev/null || true

fetch SHA256SUMS
verify_signature
line=$(awk -v end="-$target.tar.gz" 'substr($2, length($2) - length(end) + 1) == end { print; exit }' "$work/SHA256SUMS")
[ -n "$line" ] || fail "this release has no archive for $target"
archive=${line##* }
fetch "$archive"
[ "$(sha256 "$work/$archive")" = "${line%% *}" ] || fail "wrong checksum of $archive: the file was changed, or is incomplete"

name=${archive%.tar.gz}
tar -xzOf "$work/$archive" "$name/sampan" >"$work/sampan" || fail "failed to unpack $archive"
chmod 755 "$work/sampan"
# Without this, a power cut could leave the new name with an empty file.
sync "$work/sampan" 2>/dev/null || sync
mv -f "$work/sampan" "$directory/sampan"

echo "Installed $name as $directory/sampan"
case :$PATH: in *:"${directory%/}":*) ;; *) echo "$directory is not on your PATH; add it there." ;; esac
exit
}
