# What `sampan dev .` builds, and then applies.
images:
  - name: {name}
    build: sh build.sh
    module: {module}
# {layer}
manifests: [app.yaml]
