apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: greeters.examples.sampan.dev
spec:
  group: examples.sampan.dev
  scope: Namespaced
  names: {kind: Greeter, plural: greeters}
  versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
        scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.readyReplicas}
      additionalPrinterColumns:
        - {name: Greeting, type: string, jsonPath: .spec.greeting}
        - {name: Ready, type: integer, jsonPath: .status.readyReplicas}
        - {name: URL, type: string, jsonPath: .status.url}
      schema:
        openAPIV3Schema:
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [greeting]
              properties:
                greeting: {type: string, minLength: 1}
                replicas: {type: integer, minimum: 0, default: 1}
            status:
              type: object
              properties:
                observedGeneration: {type: integer}
                readyReplicas: {type: integer}
                url: {type: string}
