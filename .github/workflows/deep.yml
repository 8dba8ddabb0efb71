# Runs the parts of .ci/deep, each on a machine of its own. The part `dependencies` checks the security advisories.
# release.yml runs some of the parts before it publishes.
name: deep

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
    inputs:
      parts:
        description: The parts, separated by spaces. All of them if this is empty.
        type: string
  workflow_call:
    inputs:
      parts:
        type: string
        required: true

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.parts.outputs.list }}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - id: parts
        env:
          PARTS: ${{ inputs.parts }}
        run: |
          parts=${PARTS:-$(.ci/deep --list)}
          echo "list=$(jq -nc --arg parts "$parts" '[$parts | scan("\\S+")]')" >>"$GITHUB_OUTPUT"

  part:
    name: ${{ matrix.part }}
    needs: plan
    runs-on: ubuntu-24.04
    # The most that GitHub allows. The part `day` takes half of it by design.
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.plan.outputs.parts) }}
    env:
      PART: ${{ matrix.part }}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
          # The part `upgrade` builds earlier releases, and has no credentials with which to fetch them.
          fetch-depth: 0
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/debian
      - uses: ./.github/actions/micromamba
      - name: Add the standard libraries of the release's targets
        run: awk '!/^#/ { print $1 }' tools/dist/targets | xargs rustup target add
      - run: .ci/setup/bare-debian /var/tmp/debian user .ci/deep "$PART"
