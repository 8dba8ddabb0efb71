#!/bin/sh
# Builds app.wasm. The arguments are for `go build`, such as the path of the main package.
#
# Go's port to WASI has no sockets and no signals. So the build lays the files of _overlay over the standard library, and
# edits a few of its lines. Go's own files stay as they are.
set -eu
fail() { echo "$1" >&2; exit 1; }
command -v go >/dev/null || fail "go was not found: install Go 1.24 or later from https://go.dev/dl"
version=$(go env GOVERSION)
case $version in
  go1.[0-9].* | go1.1[0-9]* | go1.2[0-3]*) fail "$version is too old: install Go 1.24 or later from https://go.dev/dl" ;;
esac
unsupported="sampan's support code does not fit $version: upgrade sampan, or use Go 1.26, as with GOTOOLCHAIN=go1.26.3"

work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
trap 'exit 1' INT TERM
# Go refuses to overlay a toolchain that it has downloaded, unless that has another path.
ln -s "$(go env GOROOT)" "$work/go"
cp -R support/_overlay "$work/overlay"

# edit FILE SCRIPT: overlays a file of the standard library with what sed makes of it.
edit() {
  mkdir -p "$work/overlay/${1%/*}"
  sed "$2" "$work/go/src/$1" >"$work/overlay/$1" || fail "$unsupported"
  if cmp -s "$work/go/src/$1" "$work/overlay/$1"; then fail "$unsupported"; fi
}
for file in net_fake sockopt_fake tcpsockopt_stub cgo_stub; do
  edit "net/$file.go" 's|^//go:build .*|//go:build ignore|'
done
# The adapter for preview 1 would reduce the exit code to 0 or 1.
for file in runtime/os_wasip1.go syscall/os_wasip1.go; do
  edit $file 's|wasi_snapshot_preview1 proc_exit|wasi:cli/exit@0.2.12 exit-with-code|'
done
# Go's own resolver looks up canonical names.
edit net/lookup_unix.go '/cgoLookupCNAME/{N;N;d;}'
# The overlay defines the first and the last of these functions, and does not need the other.
edit runtime/lock_wasip1.go '/^func checkTimeouts() {}/d'
edit os/signal/signal.go '/^[[:space:]]*signalWaitUntilIdle()/d'
edit crypto/x509/root.go 's|= loadSystemRoots()|= loadContainerRoots()|'

# A container has no CA certificates, so the module gets those of this machine.
roots=
for file in "${SSL_CERT_FILE:-}" /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt /etc/ssl/ca-bundle.pem /etc/ssl/cert.pem; do
  if [ -z "$roots" ] && [ -f "$file" ]; then
    roots=$(sed -n '/^-----BEGIN CERTIFICATE-----/,/^-----END CERTIFICATE-----/p' "$file")
  fi
done
[ -n "$roots" ] || echo "warning: this machine has no CA certificates, so TLS clients need SSL_CERT_FILE in their container" >&2
# shellcheck disable=SC2016
printf 'package x509\n\nconst embeddedRoots = `%s`\n' "$roots" >"$work/overlay/crypto/x509/embedded_wasip1.go"

entries=$(cd "$work/overlay" && find . -name '*.go' | while read -r file; do
  printf '"%s":"%s",' "$work/go/src/$file" "$work/overlay/$file"
done)
printf '{"Replace":{%s}}' "${entries%,}" >"$work/overlay.json"

build() {
  GOROOT=$work/go GOTOOLCHAIN=local GOOS=wasip1 GOARCH=wasm \
    "$work/go/bin/go" build -overlay "$work/overlay.json" -trimpath "$@"
}
if ! build -buildmode=c-shared -o "$work/app.wasm" "$@"; then
  build net os/signal crypto/x509 2>/dev/null || fail "$unsupported"
  exit 1
fi
# The custom section has the types of the imports and the export, from which sampan makes a component.
cat support/component-type.bin >>"$work/app.wasm"
mv "$work/app.wasm" app.wasm
