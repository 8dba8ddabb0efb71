manifests: [store.yaml]
devices: {processors: [aarch64, x86_64], memory: 128Mi}
parts:
  - api
  - web
  - judge
  - tasks
