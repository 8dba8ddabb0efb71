# The harness as the scenarios with other processors use it, with qemu-user for foreign programs.
# Needs Linux 6.7, whose user namespaces have their own binfmt_misc.
# shellcheck shell=bash
isolation=user
# shellcheck source=.ci/harness/harness.sh
. "$(dirname "${BASH_SOURCE[0]}")/../harness/harness.sh"
# Emulation is slow, and its speed is not checked.
patience=900
# The scenario ends at such a failure, because each later step could wait as long.
soon() { within "$patience" "$@" || exit 1; }

# architecture BINARY: Go's name of a program's processor. Byte 18 of an ELF file names it.
architecture() {
  case $(od -An -j18 -N1 -tu1 "$1" | tr -d ' ') in
    62) echo amd64 ;;
    183) echo arm64 ;;
    40) echo arm ;;
    *) echo unknown ;;
  esac
}

# emulate: registers qemu with the kernel for the processors that this machine lacks; sampan starts itself as the compiler.
emulate() {
  local name magic qemu
  mount -t binfmt_misc none /proc/sys/fs/binfmt_misc || exit 1
  while read -r name magic; do
    [ "$name" != "$(uname -m)" ] || continue
    qemu=$(command -v "qemu-$name") || continue
    printf '%s\n' ":$name:M:18:$magic::$qemu:" >/proc/sys/fs/binfmt_misc/register || exit 1
  done <<'END'
aarch64 \xb7\x00
arm \x28\x00
END
}

# guest NAME FIELDS ARGUMENT...: runs modules/dist/testguest.wasm, imported as test/guest:1. FIELDS are those of the pod's spec.
guest() {
  k run "$1" --image test/guest:1 --restart Never --overrides "{\"spec\": {$2}}" -- "${@:3}" >/dev/null
}
