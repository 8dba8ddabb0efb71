# Publishes a release when a tag vVERSION is pushed and the checks pass.
# Needs the secret SAMPAN_RELEASE_KEY: see docs/contributing/releasing.md.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  plan:
    runs-on: ubuntu-24.04
    outputs:
      targets: ${{ steps.targets.outputs.list }}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - name: Check the tag and the key before the long builds
        env:
          HAS_KEY: ${{ secrets.SAMPAN_RELEASE_KEY != '' }}
        run: |
          grep -qFx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml || { echo "::error::the tag is not the version in Cargo.toml"; exit 1; }
          [ "$HAS_KEY" = true ] || { echo "::error::the secret SAMPAN_RELEASE_KEY is not set"; exit 1; }
      - id: targets
        run: echo "list=$(awk '!/^#/ { print $1 }' tools/dist/targets | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  checks:
    needs: plan
    uses: ./.github/workflows/ci.yml

  # These parts check the means by which users would replace a faulty release.
  deep:
    needs: plan
    uses: ./.github/workflows/deep.yml
    with:
      parts: upgrade rollback fleet

  build:
    needs: plan
    runs-on: ubuntu-24.04
    strategy:
      matrix:
        target: ${{ fromJSON(needs.plan.outputs.targets) }}
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      # The build runs the program in a user namespace, under qemu.
      - run: sudo apt-get update -q && sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: RUSTUP_ADD=1 tools/dist/toolchain "$TARGET"
      - run: MUST_ORDER=1 tools/dist/build "$TARGET"
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: ${{ matrix.target }}
          path: target/${{ matrix.target }}/dist/sampan
          if-no-files-found: error

  publish:
    needs: [checks, deep, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          path: target/binaries
      - name: Pack and sign
        env:
          KEY: ${{ secrets.SAMPAN_RELEASE_KEY }}
        run: |
          binaries=()
          for directory in target/binaries/*; do binaries+=("${directory##*/}=$directory/sampan"); done
          tools/dist/release --key <(printenv KEY) --tag "$GITHUB_REF_NAME" \
            --url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME" "${binaries[@]}"
      - name: Install from the files
        run: |
          sh target/packages/install.sh --from target/packages --dir "$RUNNER_TEMP/bin"
          "$RUNNER_TEMP/bin/sampan" --version
      - name: Publish the image and the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          tags=("${version/+/_}") options=()
          if [[ $version == *-* ]]; then options+=(--prerelease); else tags+=(latest); fi
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for tag in "${tags[@]}"; do
            skopeo copy --all "oci-archive:target/packages/sampan-$version.oci.tar" "docker://ghcr.io/${GITHUB_REPOSITORY,,}:$tag"
          done
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes "${options[@]}" target/packages/*
