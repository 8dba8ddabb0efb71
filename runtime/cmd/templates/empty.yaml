# What `sampan dev .` runs, and `sampan bundle make` packs. `sampan new NAME` in this directory adds a part.
manifests: []
# With this, a bundle has the compiled code that its devices need:
# devices: {processors: [aarch64], memory: 512Mi}
parts:
