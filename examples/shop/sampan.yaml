# The shop's only program of its own; its source is in modules/orders.
images:
  - name: orders
    module: ../../modules/dist/orders.wasm
manifests: [shop.yaml, orders.yaml]
