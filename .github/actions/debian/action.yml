name: debian
description: Prepares the runner for .ci/setup/bare-debian.

runs:
  using: composite
  steps:
    - name: Free disk space
      shell: bash
      # A runner is only sure to have 14 GB, and a target directory with all test binaries can reach 11.
      run: |
        sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift /opt/hostedtoolcache/CodeQL
        free=$(df --output=avail --block-size=1G /var/tmp | tail -n 1)
        [ "$free" -ge 20 ] || { echo "::error::the checks need 20 GiB of disk space, and the runner has $free"; exit 1; }
    - name: Install debootstrap, and allow user namespaces
      shell: bash
      run: |
        sudo apt-get update -q
        sudo apt-get install -qy debootstrap debian-archive-keyring
        # Ubuntu denies ordinary users the capabilities in their user namespaces; Debian does not.
        sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
