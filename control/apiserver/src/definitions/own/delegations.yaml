apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: delegations.sampan.dev
spec:
  group: sampan.dev
  scope: Cluster
  names: {kind: Delegation, listKind: DelegationList, plural: delegations, singular: delegation}
  versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Node, type: string, jsonPath: .spec.nodeName}
        - {name: Namespace, type: string, jsonPath: .spec.workload.namespace}
        - {name: Kind, type: string, jsonPath: .spec.workload.kind}
        - {name: Workload, type: string, jsonPath: .spec.workload.name}
        - {name: Replicas, type: integer, jsonPath: .spec.replicas}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          description: The part of one workload that a node keeps running while it is offline. The servers create it.
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              description: The workload, the node, and the pod templates that it may use.
              x-kubernetes-preserve-unknown-fields: true
            status:
              type: object
              description: What the node holds, and its report on what it has done alone.
              properties:
                heldGeneration: {type: integer}
                hasGoneBack: {type: boolean}
                report: {type: string, maxLength: 1000000}
                reportId: {type: string, maxLength: 64}
                adoptedId: {type: string, maxLength: 64}
