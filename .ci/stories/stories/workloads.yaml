a-deployment-surges:
  - Deployment: {replicas: 2, strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}}
  - see: NewReplicaSetAvailable
  - version: {Deployment: 2}
  - see: "Pod v2: Running"
  - touch: v2
  - see: "v1: empty"

a-deployment-gets-broken-versions-and-goes-back:
  - Deployment: {replicas: 3, strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}}
  - see: NewReplicaSetAvailable
  - version: {Deployment: 2}
  - see: "Pod v2: Running"
  - version: {Deployment: 3}
  - see: "Deployment v3"
  - version: {Deployment: 1}
  - see: NewReplicaSetAvailable

a-deployment-is-scaled-during-an-update:
  - Deployment: {replicas: 2}
  - see: NewReplicaSetAvailable
  - version: {Deployment: 2}
  - see: "Pod v2: Running"
  - patch: {Deployment/x: {spec: {replicas: 4}}}
  - see: replicas 5
  - patch: {Deployment/x: {spec: {replicas: 0}}}
  - see: empty.*empty

a-deployment-is-recreated:
  - Deployment: {strategy: {type: Recreate}, pod: &slow {containers: [{run: "log starts $V; idle", preStop: {run: "await go; log stops $V"}}]}}
  - see: NewReplicaSetAvailable
  - version: {Deployment: 2}
  - see: terminating
  - version: {Deployment: 3}
  - see: Deployment v3
  - touch: go
  - see: starts 3

a-deployment-is-paused:
  - Deployment: {revisionHistoryLimit: 0}
  - see: NewReplicaSetAvailable
  - patch: {Deployment/x: {spec: {paused: true}}}
  - version: {Deployment: 2}
  - patch: {Deployment/x: {spec: {replicas: 2}}}
  - see: readyReplicas 2
  - touch: v2
  - patch: {Deployment/x: {spec: {paused: false}}}
  - see: NewReplicaSetAvailable

a-deployment-passes-its-deadline:
  - Deployment: {progressDeadlineSeconds: 4}
  - see: NewReplicaSetAvailable
  - version: {Deployment: 2}
  - see: ProgressDeadlineExceeded
  - touch: v2
  - see: NewReplicaSetAvailable

a-deployment-waits-for-min-ready-seconds:
  - Deployment: {minReadySeconds: 500}
  - see: readyReplicas 1
  - patch: {Deployment/x: {spec: {minReadySeconds: 1}}}
  - see: NewReplicaSetAvailable

a-deployment-cannot-create-pods:
  - Deployment: {pod: {serviceAccountName: missing}}
  - see: ReplicaFailure.*ReplicaFailure

a-deployment-adopts-its-orphans:
  - Deployment: {pod: *slow}
  - see: NewReplicaSetAvailable
  - delete: Deployment/x?propagationPolicy=Orphan
  - see: ^ReplicaSet
  - Deployment: {pod: *slow}
  - see: NewReplicaSetAvailable

a-sub-path-of-a-paused-and-unready-deployment-gets-a-typo:
  - ConfigMap: {data: {a: right}}
  - touch: well
  - Deployment:
      pod:
        volumes: {v: {configMap: {name: x}}}
        containers: [{run: "grep right /w/a && idle", mounts: {/w/a: v/a}, readinessProbe: {run: test -e /s/well}}]
  - see: NewReplicaSetAvailable
  - patch: {Deployment/x: {spec: {paused: true}}}
  - remove: well
  - wait: not Ready
  - patch: {ConfigMap/x: {data: {a: typo}}}
  - sleep: 15
  - touch: well
  - see: readyReplicas 1
    difference: Edits by `subPath`
    sampan: {", updatedReplicas 1": ""}

a-sub-path-of-a-deployment-gets-a-typo:
  - ConfigMap: {data: {a: right}}
  - Deployment:
      replicas: 2
      strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
      pod:
        volumes: {v: {configMap: {name: x}}}
        containers: [{run: "grep right /w/a && serve; idle", mounts: {/w/a: v/a}, readinessProbe: {tcpSocket: {port: 8080}}}]
  - see: NewReplicaSetAvailable
  - patch: {ConfigMap/x: {data: {a: typo}}}
  - sleep: 8
  - see: Deployment
    difference: Edits by `subPath`
    sampan:
      replicas 2, updatedReplicas 2: replicas 3, updatedReplicas 1
      ", Available": ", unavailableReplicas 1, Available"
      NewReplicaSetAvailable.: "ReplicaSetUpdated)\nReplicaSet v1: replicas 1"
      marks: "Pod v1: Running, not ContainersReady (ContainersNotReady), not Ready (ContainersNotReady)\n  c: running, started\nmarks"

a-replica-set-adopts-and-releases:
  - Pod: {}
  - wait: ", Ready"
  - ReplicaSet: {replicas: 1}
  - see: readyReplicas 1
  - patch: {Pod/x: {metadata: {labels: {app: other}}}}
  - see: (, Ready.*){2}

a-replica-set-removes-unready-pods-first:
  - ReplicaSet: {replicas: 1}
  - see: readyReplicas 1
  - version: {ReplicaSet: 2}
  - patch: {ReplicaSet/x: {spec: {replicas: 2}}}
  - see: "Pod v2: Running"
  - patch: {ReplicaSet/x: {spec: {replicas: 1}}}
  - see: replicas 1

a-stateful-set-keeps-its-order:
  - StatefulSet:
      replicas: 3
      ordinals: {start: 4}
      pod: {containers: [{run: "log starts $HOSTNAME; serve", readinessProbe: {tcpSocket: {port: 8080}}, preStop: {run: log stops $HOSTNAME}}]}
  - see: readyReplicas 3
  - patch: {StatefulSet/x: {spec: {replicas: 1}}}
  - see: stops x-5

a-stateful-set-gets-a-broken-version:
  - StatefulSet: {replicas: 2}
  - see: readyReplicas 2
  - version: {StatefulSet: 2}
  - see: "x-1 v2: Running"
  - version: {StatefulSet: 1}
  - see: StatefulSet v1
  - delete: Pod/x-1
  - see: readyReplicas 2

a-parallel-stateful-set-gets-broken-versions:
  - StatefulSet: {replicas: 2, podManagementPolicy: Parallel}
  - see: readyReplicas 2
  - version: {StatefulSet: 2}
  - see: "x-1 v2: Running"
  - version: {StatefulSet: 3}
  - see: StatefulSet v3
  - version: {StatefulSet: 1}
  - see: StatefulSet v1

a-stateful-set-with-a-partition:
  - StatefulSet: {replicas: 2, updateStrategy: {rollingUpdate: {partition: 1}}}
  - see: readyReplicas 2
  - touch: v2
  - version: {StatefulSet: 2}
  - see: "x-1 v2: Running, Ready"
  - delete: Pod/x-0
  - see: "readyReplicas 2.*pods: 1"
  - patch: {StatefulSet/x: {spec: {updateStrategy: {rollingUpdate: {partition: 0}}}}}
  - see: "x-0 v2: Running, Ready"

a-stateful-set-is-updated-on-delete:
  - StatefulSet: {updateStrategy: {type: OnDelete}}
  - see: readyReplicas 1
  - touch: v2
  - version: {StatefulSet: 2}
  - see: StatefulSet v2
  - delete: Pod/x-0
  - see: "x-0 v2: Running, Ready"
    difference: Later mends
    sampan: {updatedReplicas: "currentReplicas 1, updatedReplicas"}

a-stateful-set-replaces-a-failed-pod:
  - StatefulSet: {pod: {containers: [{run: "log starts; idle"}]}}
  - see: readyReplicas 1
  - patch: {Pod/x-0: {spec: {activeDeadlineSeconds: 1}}}
  - see: starts.*starts

a-daemon-set-gets-broken-versions:
  - DaemonSet: {}
  - see: numberReady 1
  - version: {DaemonSet: 2}
  - see: "Pod v2: Running"
  - version: {DaemonSet: 3}
  - see: "Pod v3: Running"
  - version: {DaemonSet: 1}
  - see: numberReady 1

a-daemon-set-surges:
  - DaemonSet: {updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}}
  - see: numberReady 1
  - version: {DaemonSet: 2}
  - see: "Pod v2: Running"
  - version: {DaemonSet: 3}
  - see: DaemonSet v3
  - touch: v3
  - see: "Pod v3: Running, Ready"

a-daemon-set-is-updated-on-delete:
  - DaemonSet: {updateStrategy: {type: OnDelete}}
  - see: numberReady 1
  - version: {DaemonSet: 2}
  - see: DaemonSet v2
  - delete: Pod
  - see: "Pod v2: Running"
  - patch: {DaemonSet/x: {spec: {template: {spec: {nodeSelector: {none: none}}}}}}
  - see: empty
