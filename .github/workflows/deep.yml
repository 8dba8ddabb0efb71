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
      - name: Install micromamba with the runner's conda
        env:
          PACKAGE: micromamba[version=2.9.0,sha256=8761c382127e6363bd9e0a2451aa3ef90d071a79133f736e2f759a3bf13040dd]
        run: |
          "$CONDA/bin/conda" create -qy -p "$RUNNER_TEMP/micromamba" --override-channels -c conda-forge --no-deps "$PACKAGE"
          echo "$RUNNER_TEMP/micromamba/bin" >>"$GITHUB_PATH"
      - run: .ci/setup/bare-debian /var/tmp/debian user .ci/deep "$PART"
