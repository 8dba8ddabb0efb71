images:
  - name: thermostat
    module: ../../modules/dist/thermostat.wasm
manifests: [app.yaml]
