apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: plans.sampan.dev
spec:
  group: sampan.dev
  scope: Cluster
  names: {kind: Plan, listKind: PlanList, plural: plans, singular: plan}
  versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Version, type: string, jsonPath: .spec.version}
        - {name: Upgraded, type: string, jsonPath: .status.upgraded}
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Message, type: string, jsonPath: .status.message}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          description: Upgrades sampan on the selected machines, servers first, and stops at the first failure.
          required: [spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              required: [version, binary]
              properties:
                version:
                  type: string
                  maxLength: 64
                  pattern: '^v?[0-9]+\.[0-9]+\.[0-9]+([-+][0-9A-Za-z.+-]+)?$'
                  description: The version that the binary must have. Machines with a newer one are left alone.
                binary:
                  type: object
                  description: Where servers find the binary, with the placeholders {version} and {arch}. Its signature has the same name with .sig appended.
                  x-kubernetes-validations:
                    - {rule: "has(self.url) != has(self.file)", message: exactly one of url and file is required}
                  properties:
                    url: {type: string, maxLength: 4096, pattern: "^https?://.+$"}
                    file: {type: string, maxLength: 4096, pattern: "^/.+$", description: An absolute path on at least one server.}
                nodeSelector:
                  type: object
                  description: The machines to upgrade. The default is all. Servers have the label node-role.kubernetes.io/control-plane here.
                  properties:
                    matchLabels:
                      type: object
                      additionalProperties: {type: string}
                    matchExpressions:
                      type: array
                      items:
                        type: object
                        required: [key, operator]
                        properties:
                          key: {type: string}
                          operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                          values:
                            type: array
                            items: {type: string}
                concurrency:
                  type: integer
                  minimum: 1
                  maximum: 1000
                  description: How many agents are upgraded at a time. The default is 1.
                rolloutPolicy:
                  type: object
                  description: The waves in which agents are updated.
                  properties:
                    deviceSelection:
                      type: object
                      properties:
                        strategy: {type: string, enum: [BatchSequence]}
                        sequence:
                          type: array
                          maxItems: 32
                          description: The waves. A last one with all other agents follows them.
                          items:
                            type: object
                            properties:
                              selector:
                                type: object
                                description: Matches the labels of the nodes and of their sites' namespaces. The default is all.
                                properties:
                                  matchLabels:
                                    type: object
                                    additionalProperties: {type: string}
                                  matchExpressions:
                                    type: array
                                    items:
                                      type: object
                                      required: [key, operator]
                                      properties:
                                        key: {type: string}
                                        operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                                        values:
                                          type: array
                                          items: {type: string}
                              limit:
                                x-kubernetes-int-or-string: true
                                minimum: 1
                                pattern: "^(100|[1-9][0-9]?)%$"
                                description: At most this many, or as many as bring the selected ones to this percentage. The default is all.
                              successThreshold: {type: string, pattern: "^(100|[1-9]?[0-9])%$"}
                    successThreshold:
                      type: string
                      pattern: "^(100|[1-9]?[0-9])%$"
                      description: The share of each wave that must succeed, without those that are offline. The default is 90%.
                    defaultUpdateTimeout:
                      type: string
                      pattern: '^\+?(0|(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                      description: After this time an update that has not ended counts as failed. The default is 24h.
                    disruptionBudget:
                      type: object
                      description: Limits how many agents of a wave are updated at a time.
                      properties:
                        groupBy:
                          type: array
                          description: Keys of labels. The limits hold for each combination of their values.
                          items: {type: string}
                        maxUnavailable: {type: integer, minimum: 1}
                        minAvailable: {type: integer, minimum: 0}
                window:
                  type: object
                  description: When a machine's upgrade may begin. The default is any time.
                  properties:
                    days:
                      type: array
                      items: {type: string}
                    startTime: {type: string}
                    endTime: {type: string}
                    timeZone: {type: string}
                holdTimeout:
                  type: string
                  pattern: '^\+?(0|(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                  description: How long pods may hold the restart of their machine. The default is 1h.
                readyTimeout:
                  type: string
                  pattern: '^\+?(0|(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                  description: How long the new version may take for its self-test, and to become healthy. The default is 5m.
                minReady:
                  type: string
                  pattern: '^\+?(0|(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                  description: How long the new version must stay healthy to be confirmed. The default is 30s.
                cordon:
                  type: boolean
                  description: Not supported. Pods stay on their machine, and start again with it.
                  x-kubernetes-validations:
                    - {rule: "!self", message: "cordon is not supported: pods stay on their machine, and start again with it"}
                drain:
                  type: object
                  description: Not supported. Pods stay on their machine, and start again with it.
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - {rule: "false", message: "drain is not supported: pods stay on their machine, and start again with it"}
            status:
              type: object
              description: The step of each selected machine (machines), and why the Plan has stopped (failure).
              x-kubernetes-preserve-unknown-fields: true
