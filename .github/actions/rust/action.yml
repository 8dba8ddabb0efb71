name: rust
description: Makes the version in .ci/setup/rust-version the default toolchain. rustup checks the hashes of what it downloads.

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        version=$(cat .ci/setup/rust-version)
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt --no-self-update
        rustup default "$version"
