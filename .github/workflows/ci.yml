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
      - name: Free disk space
        # A runner is only sure to have 14 GB, and a target directory with all test binaries can reach 11.
        run: |
          sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift /opt/hostedtoolcache/CodeQL
          free=$(df --output=avail --block-size=1G /var/tmp | tail -n 1)
          [ "$free" -ge 20 ] || { echo "::error::the checks need 20 GiB of disk space, and the runner has $free"; exit 1; }
      - name: Prepare the runner for Debian
        run: |
          sudo apt-get update -q
          sudo apt-get install -qy debootstrap debian-archive-keyring
          # Ubuntu denies ordinary users the capabilities in their user namespaces; Debian does not.
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # The checks are written for the packages of Debian 12. A minimal system also shows when they need one that they do not install.
      - run: .ci/setup/bare-debian /var/tmp/debian user sh -c '.ci/run && .ci/deep integration'

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: .ci/checks/deny advisories
