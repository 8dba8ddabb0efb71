apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: sitereleases.sampan.dev
spec:
  group: sampan.dev
  scope: Namespaced
  names: {kind: SiteRelease, listKind: SiteReleaseList, plural: sitereleases, singular: siterelease}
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
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          description: The state of the Release with this name at one site. The servers create it in the site's namespace.
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            status:
              type: object
              description: The same as the status of a Release without a siteSelector.
              x-kubernetes-preserve-unknown-fields: true
