# The shop of ../shop, with other storage for its orders.
images:
  - name: orders
    module: ../../modules/dist/orders.wasm
manifests: [../shop/shop.yaml, orders.yaml]
