#!/bin/sh
# Bundles the project into dist/, for the engine sampan/js.
set -e
command -v npm >/dev/null || { echo "npm was not found: install Node.js 26 or later from https://nodejs.org" >&2; exit 1; }

# npm writes package-lock.json each time, which would look like a change of the project.
if ! cksum package*.json | cmp -s - node_modules/.installed; then
  lock=$(mktemp)
  [ ! -e package-lock.json ] || cp -p package-lock.json "$lock"
  npm install --no-audit --no-fund --loglevel error >/dev/null
  ! cmp -s package-lock.json "$lock" || touch -r "$lock" package-lock.json
  rm "$lock"
  mkdir -p node_modules
  cksum package*.json >node_modules/.installed
fi

# The bundler and the polyfills are kept apart from the project's packages, so that their versions follow sampan's.
tools=node_modules/.cache/sampan
if ! cmp -s support/package-lock.json $tools/installed; then
  mkdir -p $tools
  rm -f $tools/installed
  cp support/package.json support/package-lock.json $tools
  npm ci --prefix $tools --ignore-scripts --no-audit --no-fund --loglevel error >/dev/null
  cp support/package-lock.json $tools/installed
fi

exec node support/build/main.js $tools
