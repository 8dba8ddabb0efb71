apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: sites.sampan.dev
spec:
  group: sampan.dev
  scope: Cluster
  names: {kind: Site, listKind: SiteList, plural: sites, singular: site}
  versions:
    - name: v1
      served: true
      storage: true
      selectableFields:
        - jsonPath: .status.state
        - jsonPath: .status.health
        - jsonPath: .status.release
        - jsonPath: .status.version
        - jsonPath: .status.dataCap
      additionalPrinterColumns:
        - {name: State, type: string, jsonPath: .status.state}
        - {name: Last Seen, type: date, jsonPath: .status.lastSeen}
        - {name: Health, type: string, jsonPath: .status.health}
        - {name: Release, type: string, jsonPath: .status.release}
        - {name: Update, type: string, jsonPath: .status.update}
        - {name: Sampan, type: string, jsonPath: .status.version}
        - {name: Month, type: string, jsonPath: .status.month}
        - {name: Nodes, type: string, jsonPath: .status.nodes, priority: 1}
        - {name: Message, type: string, jsonPath: .status.message, priority: 1}
      schema:
        openAPIV3Schema:
          type: object
          description: A read-only summary of the nodes and namespaces that have this name in their label sampan.dev/site. It has the labels of the site's own namespace.
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            status:
              type: object
              properties:
                state:
                  type: string
                  description: Online, Partial (some nodes are offline), Offline, Cloned (two machines have the identity of a node), or Empty (it has no node).
                lastSeen:
                  type: string
                  description: When an offline site was last heard from.
                nodes:
                  type: string
                  description: How many of its nodes are online, such as 1/2.
                health:
                  type: string
                  description: Failed, NotReady or Degraded by its worst problem, or else Ready; Unknown while no node is online.
                message:
                  type: string
                  description: Its worst problems, and the cure of the first.
                problems:
                  type: array
                  description: Its first 20 problems, each with its severity, reason, object, time, message and cure.
                  items: {type: object, x-kubernetes-preserve-unknown-fields: true}
                release:
                  type: string
                  description: NAME:VERSION of each Release that runs there.
                update:
                  type: string
                  description: The updates that are in progress or have failed, and whether the site is held or pinned.
                version:
                  type: string
                  description: The versions of sampan on its nodes.
                monthBytes:
                  type: integer
                  format: int64
                  description: The traffic of its nodes' links in their current months.
                month:
                  type: string
                  description: The same in megabytes, with the cap if there is one.
                dataCap:
                  type: string
                  description: Near or Reached, if that holds for a node's data cap.
                conditions:
                  type: array
                  description: Ready is true while the health is Ready or Degraded. Stalled is present while that is Failed.
                  items:
                    type: object
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      lastTransitionTime: {type: string}
