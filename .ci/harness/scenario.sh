# Shared by the scenarios: starts a cluster with $sampan, and checks the output of user commands step by step.
# A step prints a line; a scenario ends with "N passed, N failed", and exits with 1 if a step failed.
here=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d)
passed=0 failed=0
minor=$("$kubectl" version --client -o json | sed -n 's/.*"minor": "\([0-9]*\).*/\1/p')
[ -n "$minor" ] || { echo "no version from $kubectl"; exit 1; }

# No container runtime of this machine: the images are those of the scenario.
export SAMPAN_CONTAINER_RUNTIME_ENDPOINT=none
second=$((RANDOM % 200 + 20))
"$sampan" dev --data-dir "$work/data" --https-listen-port 0 --cluster-cidr "10.$second.0.0/16" \
  --service-cidr "100.$((64 + second % 64)).0.0/16" \
  --node-name scenario >"$work/out" 2>"$work/err" &
server=$!
finish() {
  kill -TERM "$server" 2>/dev/null; wait "$server" 2>/dev/null
  if [ "$failed" -gt 0 ]; then echo "--- the server's log:"; tail -n 40 "$work/err"; fi
  rm -rf "$work"
}
trap finish EXIT
export KUBECONFIG=$work/data/kubeconfig.yaml HOME=$work
for _ in $(seq 300); do
  [ -s "$KUBECONFIG" ] && "$kubectl" get --raw /readyz >/dev/null 2>&1 && break
  kill -0 "$server" 2>/dev/null || { cat "$work/out" "$work/err"; echo "0 passed, 1 failed"; failed=1; exit 1; }
  sleep 0.1
done

. "$here/.ci/harness/steps.sh"
