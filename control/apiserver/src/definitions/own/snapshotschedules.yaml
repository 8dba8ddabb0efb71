apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: snapshotschedules.sampan.dev
spec:
  group: sampan.dev
  scope: Cluster
  names: {kind: SnapshotSchedule, listKind: SnapshotScheduleList, plural: snapshotschedules, singular: snapshotschedule}
  versions:
    - name: v1
      served: true
      storage: true
      additionalPrinterColumns:
        - {name: Destination, type: string, jsonPath: .status.destination}
        - {name: Last Sound, type: date, jsonPath: .status.lastSound.time}
        - {name: Last Failure, type: date, jsonPath: .status.lastFailure.time}
        - {name: Next, type: string, jsonPath: .status.nextTime}
        - {name: State, type: string, jsonPath: ".status.conditions[0].reason"}
        - {name: Message, type: string, jsonPath: ".status.conditions[0].message"}
      schema:
        openAPIV3Schema:
          type: object
          description: The state of the scheduled snapshots at one destination, which the leader keeps. The servers' flags set the schedule.
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            status:
              type: object
              properties:
                destination:
                  type: string
                  description: The directory or the bucket.
                schedule:
                  type: string
                  description: The value of --snapshot-schedule.
                server:
                  type: string
                  description: The server that has written this.
                hasData:
                  type: boolean
                  description: Whether the snapshots have the data of claims.
                hasKeys:
                  type: boolean
                  description: Whether they have the cluster's keys, without which a new machine cannot restore them.
                passphraseId:
                  type: string
                  description: Names the cluster's own passphrase, if they have that. 'sampan snapshot passphrase' prints it.
                mountPoint:
                  type: string
                  description: Where the directory's disk was mounted. Without that mount, snapshots fail.
                nextTime:
                  type: string
                  description: When the next one is due.
                lastSound:
                  type: object
                  description: The newest sound snapshot that is there.
                  properties:
                    name: {type: string}
                    time: {type: string}
                lastFailure:
                  type: object
                  description: The last snapshot that has failed or is not sound.
                  properties:
                    time: {type: string}
                    message: {type: string}
                conditions:
                  type: array
                  description: Ready tells of the last attempt.
                  items:
                    type: object
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      lastTransitionTime: {type: string}
