# The checks for each push and pull request. release.yml runs them too, before it publishes.
name: ci

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

# A newer commit of a pull request cancels the run for the older one. Every pushed commit keeps its run.
concurrency:
  group: ci-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/debian
      - uses: ./.github/actions/micromamba
      # The checks are written for the packages of Debian 12. A minimal system also shows when they need one that they do not install.
      - run: .ci/setup/bare-debian /var/tmp/debian user .ci/run

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: .ci/checks/deny advisories
