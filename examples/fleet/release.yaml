# Installs the bundle "shop" at every shop: at the canary first, then at a quarter of the sites, then at the rest.
apiVersion: sampan.dev/v1
kind: Release
metadata:
  name: shop
spec:
  siteSelector:
    matchLabels:
      kind: shop
  rolloutPolicy:
    deviceSelection:
      strategy: BatchSequence
      sequence:
        - selector:
            matchLabels:
              stage: canary
          successThreshold: 100%
        - limit: 25%
    successThreshold: 90%
  readyTimeout: 1m
