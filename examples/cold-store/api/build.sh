#!/bin/sh
set -e
# support/ belongs to sampan, and git ignores it. On a machine without sampan, the build uses it as it is.
if command -v "${SAMPAN:-sampan}" >/dev/null || [ ! -d support ]; then
  "${SAMPAN:-sampan}" sdk js --template http
fi
sh support/build.sh
