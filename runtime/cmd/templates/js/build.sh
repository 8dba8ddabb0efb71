#!/bin/sh
set -e
command -v npm >/dev/null || { echo "npm was not found: install Node.js 26 or later from https://nodejs.org" >&2; exit 1; }
# npm writes package-lock.json each time, which would look like a change of the project.
if ! cksum package*.json | cmp -s - node_modules/.installed; then
  lock=$(mktemp)
  [ ! -e package-lock.json ] || cp -p package-lock.json "$lock"
  npm install --no-audit --no-fund --loglevel error >/dev/null
  ! cmp -s package-lock.json "$lock" || touch -r "$lock" package-lock.json
  rm "$lock"
  cksum package*.json >node_modules/.installed
fi
node --import ./support/build/memory.js --import ./support/build/cache.js \
  node_modules/.bin/jco componentize support/entry.js \
  --bundle --bundle-config support/build/bundle.js --wit support/wit -n app --disable fetch-event -o app.wasm
