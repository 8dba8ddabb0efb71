post-start-holds-the-container:
  - Pod: {containers: [{postStart: {run: "log hook; await go"}, readinessProbe: {run: mark probed}}]}
  - see: hook
    difference: Prompt statuses
    sampan: &sandbox {" not PodReadyToStartContainers,": ""}
  - touch: go
  - see: ", Ready"

post-start-holds-the-next-container:
  - Pod: {containers: [{name: a, postStart: {run: "await go; log hook"}}, {name: b, run: "log starts; idle"}]}
  - see: a-idles
    difference: Prompt statuses
    sampan: *sandbox
  - touch: go
  - see: ", Ready"

post-start-of-a-sidecar-holds-the-next-container:
  - Pod:
      initContainers: [{name: side, restartPolicy: Always, postStart: {run: "await go; log hook"}}]
      containers: [{run: "log starts; idle"}]
  - see: side-idles
    difference: Prompt statuses
    sampan: *sandbox
  - touch: go
  - see: ", Ready"

post-start-fails-once:
  - Pod: {containers: [{postStart: &fails {run: "await marks/c-idles; ! first"}, preStop: {run: log preStop}}]}
  - see: restarted

post-start-fails-without-restarts:
  - Pod: {restartPolicy: Never, containers: [{run: "trap 'exit 3' TERM; idle", postStart: *fails}, {name: d}]}
  - see: ended

post-start-fails-and-the-container-exits-with-0:
  - Pod: {restartPolicy: OnFailure, containers: [{postStart: *fails}]}
  - see: ended

post-start-outlasts-the-container:
  - Pod: {restartPolicy: Never, containers: [{run: await marks/c-hook, postStart: {run: "mark hook; await never"}}]}
  - see: ended

post-start-hangs-at-the-deletion:
  - Pod: {containers: [{postStart: {run: "log hook; await never"}}]}
  - wait: hook.*idles
  - delete: Pod/x?gracePeriodSeconds=300
  - see: terminating|gone
    difference: Prompt deletions
    sampan: &gone
      "(Pending|Running), .*": "Succeeded, gone, Initialized (PodCompleted), not ContainersReady (PodCompleted), not PodReadyToStartContainers, not Ready (PodCompleted)"
      "c: .*": "c: ended 0 Completed"

post-start-runs-at-each-start:
  - Pod: {containers: [{run: "first || idle; await go", postStart: {run: log hook}}]}
  - see: ", Ready"
  - touch: go
  - see: restarted

http-hooks-accept-any-status:
  - Pod:
      initContainers: [{name: side, restartPolicy: Always, run: serve, startupProbe: {tcpSocket: {port: 8080}, failureThreshold: 1000}}]
      containers: [{postStart: {httpGet: {port: 8080, path: /missing}}, preStop: {httpGet: {port: 8080, path: /missing}}}]
  - see: ", Ready"
  - delete: Pod/x
  - see: gone

pre-stop-comes-before-the-signal:
  - Pod: {containers: [{run: &stops "trap 'log stops; exit 0' TERM; idle", preStop: {run: "log hook; await go"}}]}
  - see: ", Ready"
  - delete: Pod/x
  - see: hook
  - touch: go
  - see: gone

pre-stop-fails:
  - Pod: {containers: [{name: a, preStop: {run: exit 1}}, {name: b, preStop: {exec: {command: [missing]}}}, {preStop: {httpGet: {port: 9}}}]}
  - see: ", Ready"
  - delete: Pod/x
  - see: gone

pre-stop-hangs:
  - Pod: {terminationGracePeriodSeconds: 3, containers: [{run: "trap : TERM; idle", preStop: {run: await never}}]}
  - see: ", Ready"
  - delete: Pod/x
  - see: gone

pre-stop-sleeps:
  - Pod: {containers: [{name: long, run: *stops, preStop: {sleep: {seconds: 500}}}, {name: short, run: *stops, preStop: {sleep: {seconds: 0}}}]}
  - see: ", Ready"
  - delete: Pod/x
  - see: short stops
    difference: Prompt statuses
    sampan: {Ready: "not ContainersReady (ContainersNotReady), not Ready (ContainersNotReady)", "short: .*": "short: ended 0 Completed"}

pre-stop-sleeps-beyond-the-containers-end:
  - Pod: {containers: [{run: "log starts; await go", preStop: {sleep: {seconds: 500}}}]}
  - see: ", Ready"
  - delete: Pod/x
  - event: Killing
  - touch: go
  - see: terminating|gone
    difference: Prompt deletions
    sampan: *gone

pre-stop-is-not-for-a-container-that-ends-by-itself:
  - Pod: {restartPolicy: Never, containers: [{run: "true", preStop: {run: log hook}}]}
  - see: Succeeded
  - delete: Pod/x
  - see: gone

pre-stop-of-sidecars-begins-at-once:
  - Pod:
      initContainers: [{name: side, restartPolicy: Always, run: *stops, preStop: {run: log hook}}]
      containers: [{run: "trap 'mark stopping; await go; log stops; exit 0' TERM; idle"}]
  - see: ", Ready"
  - delete: Pod/x
  - see: stopping
  - touch: go
  - see: gone

pre-stop-at-the-deadline:
  - Pod: {containers: [{run: *stops, preStop: {run: log hook}}]}
  - see: ", Ready"
  - patch: {Pod/x: {spec: {activeDeadlineSeconds: 1}}}
  - see: Failed.*ended

a-second-deletion-shortens-the-grace-period:
  - Pod: {containers: [{run: "trap 'mark stopping' TERM; idle"}]}
  - see: ", Ready"
  - delete: Pod/x
  - see: stopping
  - delete: Pod/x?gracePeriodSeconds=1
  - see: terminating|gone
    difference: Prompt deletions
    sampan: {"Running, .*": "Failed, gone, not ContainersReady (PodFailed), not PodReadyToStartContainers, not Ready (PodFailed)", "c: .*": "c: ended 137 Error"}

a-program-without-a-signal-handler:
  - Pod: {terminationGracePeriodSeconds: 30, containers: [{run: "trap - TERM; idle"}]}
  - see: ", Ready"
  - delete: Pod/x
  - see: gone
    difference: Signals
    wasm: {"137": "143"}
