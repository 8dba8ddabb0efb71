apiVersion: v2
name: greeter
description: What .ci/usage/helm-scenario installs
version: 1.0.0
