apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: releases.sampan.dev
spec:
  group: sampan.dev
  scope: Cluster
  names: {kind: Release, listKind: ReleaseList, plural: releases, singular: release}
  versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Running, type: string, jsonPath: .status.current.version}
        - {name: Next, type: string, jsonPath: .status.next.version}
        - {name: Failed, type: string, jsonPath: ".status.failed[0].version"}
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Message, type: string, jsonPath: .status.message}
        - {name: URL, type: string, jsonPath: .spec.url, priority: 1}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          description: Installs and updates the signed bundle that has the name of this object.
          x-kubernetes-validations:
            - rule: "(has(self.spec) && has(self.spec.siteSelector)) == (has(oldSelf.spec) && has(oldSelf.spec.siteSelector))"
              message: "siteSelector cannot be added or removed: delete the Release, which leaves its objects, and create it again"
            - rule: "!has(self.spec) || !has(self.spec.rolloutPolicy) || has(self.spec.siteSelector)"
              message: rolloutPolicy needs a siteSelector
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata:
              type: object
              properties:
                name: {type: string, maxLength: 63}
            spec:
              type: object
              properties:
                url:
                  type: string
                  pattern: "^(oci|https?)://.+$"
                  description: The repository (oci://HOST/PATH) or the address of a bundle file. Without it, bundles come only from `sampan bundle apply`.
                ref:
                  type: object
                  description: What to follow in the repository. A digest takes precedence over a range, and a range over a tag. The default is the tag latest.
                  properties:
                    tag: {type: string}
                    semver: {type: string}
                    digest: {type: string, pattern: "^sha256:[0-9a-f]{64}$"}
                interval:
                  type: string
                  pattern: '^\+?(0|(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                  description: How often the URL is checked. The default is 10m.
                timeout:
                  type: string
                  pattern: '^\+?(0|(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                  description: How long the URL's server may be silent. The default is 60s.
                secretRef:
                  type: object
                  description: A Secret with credentials, of the type kubernetes.io/dockerconfigjson or with username and password.
                  required: [name]
                  properties:
                    name: {type: string}
                    namespace: {type: string, description: The default is kube-system.}
                certSecretRef:
                  type: object
                  description: A Secret with ca.crt, and with tls.crt and tls.key for a client certificate.
                  required: [name]
                  properties:
                    name: {type: string}
                    namespace: {type: string, description: The default is kube-system.}
                insecure:
                  type: boolean
                  description: Allows HTTP without TLS. Signatures are verified nevertheless.
                verify:
                  type: object
                  properties:
                    secretRef:
                      type: object
                      description: A Secret whose keys that end in .pub are the public keys. The default is the file /etc/sampan/bundle.pub.
                      required: [name]
                      properties:
                        name: {type: string}
                        namespace: {type: string, description: The default is kube-system.}
                suspend:
                  type: boolean
                  description: Stops checking the URL and starting updates, except those of `sampan bundle apply`.
                allowDowngrade:
                  type: boolean
                  description: Accepts a bundle from the URL whose version is not higher than the running one.
                postBuild:
                  type: object
                  description: The values of variables in the manifests.
                  properties:
                    substitute:
                      type: object
                      additionalProperties: {type: string}
                    substituteFrom:
                      type: array
                      maxItems: 16
                      items:
                        type: object
                        required: [kind, name]
                        properties:
                          kind: {type: string, enum: [ConfigMap, Secret]}
                          name: {type: string}
                          namespace: {type: string, description: The default is kube-system.}
                          optional: {type: boolean}
                    undefinedVariables:
                      type: string
                      enum: [Reject, Empty]
                      description: Whether a variable with neither a value nor a default rejects the release, which is the default, or is empty.
                siteSelector:
                  type: object
                  description: Installs the bundle into the namespace of each site whose namespace has these labels. An empty selector selects all sites.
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
                rolloutPolicy:
                  type: object
                  description: The waves in which sites are updated.
                  properties:
                    deviceSelection:
                      type: object
                      properties:
                        strategy: {type: string, enum: [BatchSequence]}
                        sequence:
                          type: array
                          maxItems: 32
                          description: The waves. A last one with all other sites follows them.
                          items:
                            type: object
                            properties:
                              selector:
                                type: object
                                description: Matches the labels of the sites' namespaces. The default is all.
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
                      description: Limits how many sites of a wave are updated at a time.
                      properties:
                        groupBy:
                          type: array
                          description: Keys of labels. The limits hold for each combination of their values.
                          items: {type: string}
                        maxUnavailable: {type: integer, minimum: 1}
                        minAvailable: {type: integer, minimum: 0}
                window:
                  type: object
                  description: When an update may begin. The default is any time.
                  properties:
                    days:
                      type: array
                      items:
                        type: string
                        pattern: "^(?i)(su(n(day)?)?|mo(n(day)?)?|tu(e(s(day)?)?)?|we(d(nesday)?)?|th(u(rs(day)?)?)?|fr(i(day)?)?|sa(t(urday)?)?)$"
                    startTime: {type: string}
                    endTime: {type: string}
                    timeZone: {type: string}
                copyClaims:
                  type: boolean
                  description: Which claims are copied before an update, all or none. Without a value, those that its hooks and Jobs can write. A rollback puts back the claims that the new version has had, and keeps what it replaces.
                holdTimeout:
                  type: string
                  pattern: '^\+?(0|(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                  description: How long pods may hold an update. The default is 1h.
                readyTimeout:
                  type: string
                  pattern: '^\+?(0|(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                  description: How long workloads may take to get ready before the update is rolled back. The default is 5m.
                probation:
                  type: string
                  pattern: '^\+?(0|(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                  description: How long after its update a release that breaks is still rolled back. The default is 1h.
                minReady:
                  type: string
                  pattern: '^\+?(0|(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                  description: How long all workloads must stay ready without a restart. The default is 15s.
            status:
              type: object
              description: The running release (current), the update in progress (next), failed releases, the latest first (failed), the last lines of the failed pods (failureLogs), the outcomes of Jobs (runs), the objects that were not pruned (kept), the data that rollbacks have replaced (keptData), and the progress at the sites (rollout).
              x-kubernetes-preserve-unknown-fields: true
