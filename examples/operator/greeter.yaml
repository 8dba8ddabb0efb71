apiVersion: examples.sampan.dev/v1
kind: Greeter
metadata:
  name: harbour
spec:
  greeting: Ahoy
