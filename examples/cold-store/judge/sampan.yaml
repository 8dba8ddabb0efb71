# What `sampan dev .` builds, and then applies.
images:
  - name: judge
    build: sh build.sh
    module: target/wasm32-wasip2/release/judge.wasm
  - {name: model, files: model}
manifests: [app.yaml]
