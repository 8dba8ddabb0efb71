apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: snapshotfiles.sampan.dev
spec:
  group: sampan.dev
  scope: Cluster
  names: {kind: SnapshotFile, listKind: SnapshotFileList, plural: snapshotfiles, singular: snapshotfile}
  versions:
    - name: v1
      served: true
      storage: true
      additionalPrinterColumns:
        - {name: Created, type: string, jsonPath: .status.creationTime}
        - {name: Size, type: integer, jsonPath: .status.size}
        - {name: Sound, type: boolean, jsonPath: .status.sound}
        - {name: Location, type: string, jsonPath: .status.location}
      schema:
        openAPIV3Schema:
          type: object
          description: A scheduled snapshot in a directory or a bucket. The leader keeps these objects. Deleting one deletes its file.
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            status:
              type: object
              properties:
                location:
                  type: string
                  description: Its path on the leader or its URL, as 'sampan snapshot restore' takes it.
                nodeName:
                  type: string
                  description: The server that has saved it.
                creationTime:
                  type: string
                  description: When it was begun.
                size:
                  type: integer
                  format: int64
                  description: Its bytes.
                sound:
                  type: boolean
                  description: Whether it brings a new machine back, with the keys and each chosen claim as of one moment and of the snapshot's version. The file is not read again for this.
                foreign:
                  type: boolean
                  description: Whether it is of another cluster, or of this one before a restore. The retention never deletes such a file.
