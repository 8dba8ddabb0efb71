# What `sampan dev .` builds, and then applies. For a site with a build, add `build: npm run build`, and name its output as `files`.
images:
  - name: web
    files: public
manifests: [app.yaml]
