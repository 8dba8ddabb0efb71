# What `sampan dev .` builds, and then applies.
images:
  - name: api
    build: sh build.sh
    module: sampan/js
    files: dist
manifests: [app.yaml]
