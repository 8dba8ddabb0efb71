# The operator's source is in modules/operator.
images:
  - name: greeter-operator
    module: ../../modules/dist/operator.wasm
manifests: [definition.yaml, operator.yaml, greeter.yaml]
