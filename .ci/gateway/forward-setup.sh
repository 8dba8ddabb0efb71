# What the forwarder's scenarios need. They source it with the binary of sampan as their first argument.
# shellcheck shell=bash disable=SC2034
sampan=$(realpath "$1")
[ -z "${MODULE:-}" ] || MODULE=$(realpath "$MODULE")
# shellcheck source=.ci/setup/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../setup/lib.sh"

install python3 python3
PATH=$PATH:$(.ci/gateway/databases)
