# Proposes updates, a few pull requests a week. docs/contributing/dependencies.md says what some of them need to pass the checks.
version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      # These must have the versions that wasmtime itself uses. A crate belongs to the first group that matches it.
      wasmtime:
        patterns: ["wasmtime*", "cranelift-*", "wiggle*", "wasmparser", "wit-component"]
      # kube is built for one version of k8s-openapi.
      kubernetes:
        patterns: ["kube", "kube-*", "k8s-*"]
      compatible:
        update-types: [minor, patch]

  # Each change of these two workspaces needs a new build of modules/dist, so they share one pull request.
  - package-ecosystem: cargo
    directories: [/modules, /sdk/rust]
    schedule:
      interval: weekly
    groups:
      guests:
        patterns: ["*"]

  # Each change needs a new build of ui/dist.
  - package-ecosystem: npm
    directory: /ui
    schedule:
      interval: weekly
    groups:
      dashboard:
        patterns: ["*"]

  - package-ecosystem: npm
    directory: /runtime/cmd/templates/js/support
    schedule:
      interval: weekly
    groups:
      bundling:
        patterns: ["*"]

  - package-ecosystem: npm
    directory: /.ci/requirements/languages
    schedule:
      interval: weekly
    groups:
      languages:
        patterns: ["*"]

  - package-ecosystem: pip
    directory: /.ci/requirements
    schedule:
      interval: weekly
    groups:
      checks:
        patterns: ["*"]

  - package-ecosystem: pip
    directory: /tools/dist
    schedule:
      interval: weekly
    groups:
      toolchain:
        patterns: ["*"]
    ignore:
      # The version of Zig decides the allocator of the shipped binaries: see docs/contributing/platforms.md.
      - dependency-name: ziglang
        update-types: ["version-update:semver-major", "version-update:semver-minor"]

  - package-ecosystem: github-actions
    directories: [/, "/.github/actions/*"]
    schedule:
      interval: weekly
    groups:
      actions:
        patterns: ["*"]
