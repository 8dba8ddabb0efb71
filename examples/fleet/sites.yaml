# Each site's namespace has the labels by which Releases select it, and its variables. Both may exist before its gateway does.
apiVersion: v1
kind: Namespace
metadata:
  name: site-graz
  labels:
    sampan.dev/site: graz
    kind: shop
    stage: canary
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: site
  namespace: site-graz
data:
  TZ: Europe/Vienna
  GREETING: Servus
---
apiVersion: v1
kind: Namespace
metadata:
  name: site-lisbon
  labels:
    sampan.dev/site: lisbon
    kind: shop
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: site
  namespace: site-lisbon
data:
  TZ: Europe/Lisbon
  GREETING: Olá
---
apiVersion: v1
kind: Namespace
metadata:
  name: site-oslo
  labels:
    sampan.dev/site: oslo
    kind: shop
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: site
  namespace: site-oslo
data:
  TZ: Europe/Oslo
  GREETING: Hei
