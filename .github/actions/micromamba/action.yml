name: micromamba
description: Installs micromamba with the runner's conda. The checks take Node.js and other programs that Debian 12 lacks from conda-forge.

runs:
  using: composite
  steps:
    - shell: bash
      env:
        PACKAGE: micromamba[version=2.9.0,sha256=8761c382127e6363bd9e0a2451aa3ef90d071a79133f736e2f759a3bf13040dd]
      run: |
        "$CONDA/bin/conda" create -qy -p "$RUNNER_TEMP/micromamba" --override-channels -c conda-forge --no-deps "$PACKAGE"
        echo "$RUNNER_TEMP/micromamba/bin" >>"$GITHUB_PATH"
