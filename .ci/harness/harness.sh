# The harness of the scenarios in shell: it runs processes and machines, counts steps, and cleans up.
# A scenario sets $sampan and $kubectl, and sources this file with its own arguments still in place. Each step prints a line.
# The scenario ends with "N passed, N failed", and succeeds only if it reached its end and all steps passed.
#
# Unless $isolation says otherwise, the scenario starts again in a network namespace and a mount namespace of its own:
#   required   the default
#   optional   it uses this machine's network if the machine allows no namespaces
#   user       also in a user namespace
#   none       it uses this machine's network, proxies and home directory
#
# A scenario may define the functions `diagnose`, which runs after a failure, and `clean_up`. Both run before its processes end.
# shellcheck shell=bash disable=SC2034,SC2154
set -uo pipefail
PATH+=:/usr/sbin:/sbin

isolation=${isolation:-required}
if [ -n "${SCENARIO_INSIDE:-}" ]; then
  unset SCENARIO_INSIDE
  mount -t tmpfs tmpfs /run && mkdir /run/netns && ip link set lo up || exit 1
elif [ "$isolation" = user ]; then
  SCENARIO_INSIDE=1 exec unshare --map-root-user --mount --net "$0" "$@"
elif [ "$isolation" = optional ] && ! unshare --mount --net ip link set lo up 2>/dev/null; then
  isolation=none
elif [ "$isolation" != none ]; then
  SCENARIO_INSIDE=1 exec unshare --mount --net "$0" "$@"
fi

here=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
work=$(mktemp -d)
title=$(basename "$0" -scenario)
passed=0
failed=0
# The seconds for which `soon` repeats a command.
patience=60
# The command by way of which `start` runs sampan, if any.
launcher=()
# The IDs of the running processes by their names, and the names of the network namespaces.
declare -A process=() namespaces=()

# The pods' images are those of the scenario, and not those of a container runtime of this machine.
export KUBECONFIG=$work/kubeconfig SAMPAN_CONTAINER_RUNTIME_ENDPOINT=none
if [ "$isolation" != none ]; then
  export HOME=$work
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
fi

# `k` and `on NAMESPACE COMMAND...` are programs, so that timeout and other shells can run them.
mkdir "$work/bin"
ln -s "$(realpath "$(command -v "$kubectl")")" "$work/bin/k"
printf '#!/bin/sh\nexec ip netns exec "$@"\n' >"$work/bin/on"
chmod +x "$work/bin/on"
PATH=$work/bin:$PATH

diagnose() { k get nodes,pods,events --request-timeout 20s 2>&1 | tail -n 70; }
clean_up() { :; }

finish() {
  local status=$? signal=KILL
  if [ "$failed" = 0 ] && { [ "$status" != 0 ] || [ "$passed" = 0 ]; }; then
    failed=1
    echo "FAILED  the scenario ended early, with the exit code $status"
  fi
  if [ "$failed" != 0 ]; then
    [ ! -s "$KUBECONFIG" ] || diagnose
    find "$work" -maxdepth 1 -name '*.log' -exec tail --verbose --lines 25 {} +
  fi
  clean_up
  # On this machine's network, a node must get the time to remove its routes.
  [ "$isolation" != none ] || signal=TERM
  # shellcheck disable=SC2046
  { kill "-$signal" $(jobs -p); wait; } 2>/dev/null
  # Pods' volumes in memory may still be mounted.
  findmnt --raw --noheadings --output TARGET | grep "^$work/" | xargs --no-run-if-empty umount --lazy
  rm -rf "$work"
  echo "$title: $passed passed, $failed failed ($SECONDS s)"
  exit $((failed > 0))
}
trap finish EXIT
trap 'exit 143' TERM INT

# Steps. Each returns whether it has passed.

# step TEXT PATTERN COMMAND...: the command succeeds, and its output matches.
step() { expect success 0 "$@"; }
# refused TEXT PATTERN COMMAND...: the command fails, and its output matches.
refused() { expect failure 0 "$@"; }
# within SECONDS TEXT PATTERN COMMAND...: a step that is repeated until it passes. It gives up early if a process has ended.
within() { expect success "$@"; }
# soon TEXT PATTERN COMMAND...: the same, for $patience seconds.
soon() { within "$patience" "$@"; }

# expect success|failure SECONDS TEXT PATTERN COMMAND...
expect() {
  local wanted=$1 seconds=$2 text=$3 pattern=$4 began=$SECONDS outcome output code limit=()
  shift 4
  case $(declare -Fp -- "$1" 2>/dev/null) in
    '') limit=(timeout $((seconds > 120 ? seconds : 120))) ;;
    *' -fx '*) limit=(timeout 120 bash -c '"$@"' bash) ;;
    # timeout cannot run a function that is not exported, which therefore limits its own time.
    *) ;;
  esac
  while :; do
    outcome=success
    output=$("${limit[@]}" "$@" 2>&1 </dev/null)
    code=$?
    [ "$code" = 0 ] || outcome=failure
    if [ "$outcome" = "$wanted" ] && grep -qE -- "$pattern" <<<"$output"; then
      passed=$((passed + 1))
      ((SECONDS - began < 2)) || text+=" ($((SECONDS - began)) s)"
      echo "ok      $text"
      return 0
    fi
    ((SECONDS - began < seconds)) || break
    all_running || break
    # Most conditions hold soon. Polling for the others must not take the processor from the cluster.
    if ((SECONDS - began < 5)); then sleep 0.2; else sleep 1; fi
  done
  failed=$((failed + 1))
  echo "FAILED  $text"
  echo "        command: $* (exit $code), wanted: $pattern"
  head -n 30 <<<"$output" | sed 's/^/        | /'
  return 1
}

# Processes.

# spawn NAME COMMAND...: runs a program in the background, with the log $work/NAME.log.
spawn() {
  "${@:2}" >>"$work/$1.log" 2>&1 </dev/null &
  process[$1]=$!
}

# stop NAME [SIGNAL]: ends a process, by default with TERM, and returns its exit code.
stop() {
  local id=${process[$1]}
  unset "process[$1]"
  { kill "-${2:-TERM}" "$id"; wait "$id"; } 2>/dev/null
}

all_running() {
  local name
  for name in "${!process[@]}"; do
    kill -0 "${process[$name]}" 2>/dev/null || { echo "        the process $name has ended"; return 1; }
  done
}

# free_ports COUNT: prints that many different TCP ports. They lie below the ephemeral ports, one of which the kernel could give
# to a running node before the caller listens on it.
free_ports() {
  python3 -c 'import contextlib, random, socket, sys
servers = []
while len(servers) < int(sys.argv[1]):
    with contextlib.suppress(OSError):
        servers.append(socket.create_server(("127.0.0.1", random.randrange(20000, 30000))))
print(*(server.getsockname()[1] for server in servers))' "$1"
}

# Nodes. The node NAME has the data directory $work/NAME, and runs in the network namespace NAME if there is one.

# data_dir NAME: prints the path of a node's data directory. Every new data directory is created here.
data_dir() {
  if [ ! -d "$work/$1" ]; then
    mkdir "$work/$1"
    # A debug build takes longer to compile the built-in images than many scenarios take.
    [ -z "${SAMPAN_TEST_CODE:-}" ] || (cd "$SAMPAN_TEST_CODE" && cp -a --parents images/compiled "$work/$1")
  fi
  echo "$work/$1"
}

# start NAME dev|server|agent OPTION...: starts a node, also again after `stop`.
start() {
  local enter=()
  [ -z "${namespaces[$1]:-}" ] || enter=(on "$1")
  spawn "$1" "${enter[@]}" "${launcher[@]}" "$sampan" "$2" --node-name "$1" --data-dir "$(data_dir "$1")" "${@:3}"
}

# admin NAME ARGUMENT...: runs a command of sampan on a node's machine, with its data directory.
admin() {
  local enter=()
  [ -z "${namespaces[$1]:-}" ] || enter=(on "$1")
  timeout 900 "${enter[@]}" "$sampan" "${@:2}" --data-dir "$(data_dir "$1")"
}

# Without a kubeconfig, kubectl would send its request to localhost:8080.
accepts_pods() { [ -s "$KUBECONFIG" ] && k get --raw /readyz --request-timeout 20s && k get serviceaccount default --request-timeout 20s; }
await_cluster() { within $((patience > 120 ? patience : 120)) "the cluster accepts pods" '^default' accepts_pods || exit 1; }

# start_dev NAME OPTION...: starts `sampan dev` with a port and address ranges that suit a shared network too.
start_dev() {
  local second=$((RANDOM % 200 + 20))
  KUBECONFIG=$work/$1/kubeconfig.yaml
  start "$1" dev --https-listen-port 0 --cluster-cidr "10.$second.0.0/16" --service-cidr "100.$((64 + second % 64)).0.0/16" "${@:2}"
}

# dev_cluster: the cluster of most scenarios, with one node named "scenario".
dev_cluster() {
  [ "$isolation" = none ] || add_interface
  start_dev scenario
  await_cluster
}

# Machines: network namespaces.

# add_interface: gives the scenario's own namespace the address 192.0.2.1, and a default route that leads nowhere.
add_interface() {
  ip -batch - <<<'link add eth0 up type veth peer name switch
    link set switch up
    address add 192.0.2.1/24 dev eth0
    route add default dev eth0' || exit 1
}

# add_lan: a bridge for machines, on which the scenario has the address 198.51.100.254.
add_lan() {
  ip link add lan up address 02:00:00:00:00:fe type bridge mcast_snooping 0 && ip address add 198.51.100.254/24 dev lan || exit 1
}

namespace() {
  ip netns add "$1" && ip -n "$1" link set lo up || exit 1
  namespaces[$1]=1
}

# machine NAME NUMBER ipv4|ipv6...: a namespace on the bridge, whose port is to-NAME. Its addresses end with NUMBER.
machine() {
  local family
  namespace "$1"
  ip link add "to-$1" up master lan type veth peer name eth0 netns "$1" && ip -n "$1" link set eth0 up || exit 1
  for family in "${@:3}"; do "$family" "$1" "$2"; done
}
ipv4() { ip -n "$1" address add "198.51.100.$2/24" dev eth0 && ip -n "$1" route add default via 198.51.100.254; }
ipv6() { ip -n "$1" address add "2001:db8:1::$2/64" dev eth0 nodad && ip -n "$1" route add default via 2001:db8:1::254; }

# behind_nat NAME NETWORK INTERFACE: a machine with the address NETWORK.2. Its router is the existing namespace nat-NAME, which
# masquerades on its INTERFACE.
behind_nat() {
  namespace "$1"
  ip -n "nat-$1" link add inner up type veth peer name eth0 netns "$1" &&
    ip -n "nat-$1" address add "$2.1/24" dev inner &&
    ip -n "$1" link set eth0 up &&
    ip -n "$1" address add "$2.2/24" dev eth0 &&
    ip -n "$1" route add default via "$2.1" &&
    on "nat-$1" sysctl -qw net.ipv4.ip_forward=1 &&
    on "nat-$1" nft "table ip nat { chain out { type nat hook postrouting priority 100; oif $3 masquerade random; }; }" || exit 1
}

# behind_lte NAME INTERFACE: the same as with an LTE router. The machine has the address 192.0.2.2 and no IPv6, and the NAT
# forgets a connection after 60 s.
behind_lte() {
  behind_nat "$1" 192.0.2 "$2"
  on "$1" sysctl -qw net.ipv6.conf.all.disable_ipv6=1 &&
    on "nat-$1" sysctl -qw net.ipv6.conf.all.disable_ipv6=1 net.netfilter.nf_conntrack_{udp_timeout_stream,tcp_timeout_established}=60 ||
    exit 1
}

# cut_off NAME, reconnect NAME, block_udp NAME: what the router of a machine forwards.
cut_off() { on "nat-$1" nft 'table ip cut { chain through { type filter hook forward priority 0; policy drop; }; }' || exit 1; }
reconnect() { on "nat-$1" nft 'delete table ip cut'; }
block_udp() { on "nat-$1" nft 'table ip block { chain through { type filter hook forward priority 0; ip protocol udp drop; }; }' || exit 1; }
