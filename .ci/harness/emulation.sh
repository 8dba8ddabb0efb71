# Shared by the scenarios with other processors. It runs the scenario again in namespaces of its own, with qemu-user for
# foreign programs, and defines steps that wait. Needs $kubectl, and Linux 6.7, whose user namespaces have their own binfmt_misc.
# shellcheck shell=bash
set -uo pipefail
[ -n "${SCENARIO_INSIDE:-}" ] || SCENARIO_INSIDE=1 exec unshare --map-root-user --mount --net "$0" "$@"
here=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd) work=$(mktemp -d) passed=0 failed=0
export KUBECONFIG=$work/kubeconfig HOME=$work SAMPAN_CONTAINER_RUNTIME_ENDPOINT=none
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
# shellcheck source=.ci/harness/steps.sh
. "$here/.ci/harness/steps.sh"
# The running processes, by name. Each has the log $work/NAME.log.
declare -A process

finish() {
  if [ "$failed" != 0 ]; then
    k get nodes,pods,events --request-timeout 20s 2>&1 | tail -n 70
    tail -n 25 "$work"/*.log
  fi
  touch "$work/stop"
  { kill -KILL "${process[@]}"; wait; } 2>/dev/null
  # Pods' volumes in memory may still be mounted.
  findmnt --raw --noheadings --output TARGET | grep "^$work/" | xargs --no-run-if-empty umount --lazy
  rm -rf "$work"
  echo "$passed passed, $failed failed"
  [ "$failed" = 0 ] || exit 1
}
trap finish EXIT
trap 'exit 143' TERM INT

mount -t tmpfs tmpfs /run && mkdir /run/netns && ip link set lo up || exit 1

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

# stop NAME SIGNAL: ends a process, and waits for that.
stop() {
  kill "-$2" "${process[$1]}"
  wait "${process[$1]}" 2>/dev/null
  unset "process[$1]"
}

# soon TEXT PATTERN COMMAND...: a step that is repeated until it passes. The scenario ends if a process has ended, or after
# $PATIENCE seconds; emulation is slow, and its speed is not checked.
soon() {
  local end=$((SECONDS + ${PATIENCE:-900})) output id
  while [ $SECONDS -lt $end ]; do
    if output=$(timeout $((end - SECONDS + 1)) "${@:3}" 2>&1 </dev/null) && grep -qE -- "$2" <<<"$output"; then
      passed=$((passed + 1))
      echo "ok      $1"
      return
    fi
    for id in "${process[@]}"; do kill -0 "$id" 2>/dev/null || end=0; done
    sleep 1
  done
  failed=$((failed + 1))
  echo "FAILED  $1"
  echo "        command: ${*:3}, wanted: $2"
  head -n 30 <<<"${output:-}" | sed 's/^/        | /'
  exit 1
}

# guest NAME FIELDS ARGUMENT...: runs modules/dist/testguest.wasm, imported as test/guest:1. FIELDS are those of the pod's spec.
guest() {
  k run "$1" --image test/guest:1 --restart Never --overrides "{\"spec\": {$2}}" -- "${@:3}" >/dev/null
}
