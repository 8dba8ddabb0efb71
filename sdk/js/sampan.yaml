images:
  - name: sample
    build: sh build.sh
    module: build/sample.wasm
    sources: [app.js]
  - name: meter
    module: ../../modules/dist/meter.wasm
manifests: [../sample.yaml]
