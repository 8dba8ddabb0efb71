readiness-comes-and-goes:
  - Pod: {containers: [{run: serve, readinessProbe: {httpGet: {port: 8080, path: /ok}, successThreshold: 2}}]}
  - see: running
  - touch: ok
  - see: ", Ready"
  - remove: ok
  - see: not Ready

readiness-by-port-names:
  - Pod: {name: known, containers: [{run: serve, ports: [{name: web, containerPort: 8080}], readinessProbe: {tcpSocket: {port: web}}}]}
  - Pod: {name: unknown, containers: [{run: serve, readinessProbe: {httpGet: {port: web, path: /v1}}}]}
  - event: unknown Unhealthy
  - see: ", Ready.*running.*running"

readiness-in-the-wrong-protocol:
  - Pod: {name: tls, containers: [{run: serve, readinessProbe: {httpGet: {port: 8080, path: /v1, scheme: HTTPS}, timeoutSeconds: 1}}]}
  - Pod: {name: grpc, containers: [{run: serve, readinessProbe: {grpc: {port: 8080}, timeoutSeconds: 1}}]}
  - Pod: {name: query, containers: [{run: serve, readinessProbe: {httpGet: {port: 8080, path: "v1?a=b"}}}]}
  - see: running.*running.*running

readiness-hangs:
  - Pod: {containers: [{readinessProbe: {run: "[ ! -e /s/hang ] || exec sleep 600", timeoutSeconds: 20, failureThreshold: 1}}]}
  - see: ", Ready"
  - touch: hang
  - see: not Ready

readiness-below-its-thresholds:
  - Pod: {name: failures, containers: [{readinessProbe: {run: first, failureThreshold: 1000}}]}
  - Pod: {name: successes, containers: [{readinessProbe: {run: first a || first b, successThreshold: 3}}]}
  - event: failures Unhealthy
  - event: successes Unhealthy
  - see: ", Ready.*running.*running"

probes-wait-for-their-delay:
  - Pod: {containers: [{readinessProbe: {run: log ready, initialDelaySeconds: 900}, livenessProbe: {run: log alive, initialDelaySeconds: 900}}]}
  - see: running

probes-expand-variables:
  - Pod: {containers: [{env: [{name: FILE, value: /s/v1}], readinessProbe: {exec: {command: [test, -e, $(FILE)]}}}]}
  - see: running

probes-have-the-environment:
  - Pod: {containers: [{workingDir: /tmp, readinessProbe: {run: "! first || log $V in $(pwd)"}}]}
  - see: ", Ready"

probe-commands-are-missing:
  - Pod: {name: liveness, restartPolicy: Never, containers: [{livenessProbe: {exec: {command: [missing]}, failureThreshold: 1}}]}
  - Pod: {name: readiness, containers: [{readinessProbe: {exec: {command: [missing]}}}]}
  - Pod: {name: startup, restartPolicy: Never, containers: [{startupProbe: {exec: {command: [missing]}, failureThreshold: 1}}]}
  - event: liveness Unhealthy
  - event: readiness Unhealthy
  - event: startup Unhealthy
  - see: idles

readiness-begins-anew-after-a-restart:
  - Pod: {containers: [{run: "first || idle; touch /tmp/ok; await go", readinessProbe: {run: test -e /tmp/ok, failureThreshold: 1000}}]}
  - see: ", Ready"
  - touch: go
  - see: restarted

readiness-gates:
  - Pod: {readinessGates: [{conditionType: example.com/gate}]}
  - see: running
  - patch: {Pod/x/status: {status: {conditions: [{type: example.com/gate, status: "True"}]}}}
  - see: ", Ready"
  - patch: {Pod/x/status: {status: {conditions: [{type: example.com/gate, status: "False"}]}}}
  - see: not Ready

liveness-restarts:
  - Pod:
      containers:
        - run: "trap 'log stops; exit 3' TERM; log starts; first && touch /tmp/dead; idle"
          livenessProbe: &alive {run: "test ! -e /tmp/dead", failureThreshold: 1}
          preStop: {run: log preStop}
  - see: restarted

liveness-restarts-a-job-that-exits-with-0:
  - Job: {pod: {restartPolicy: OnFailure, containers: [{run: "first && touch /tmp/dead; await done", livenessProbe: *alive}]}}
  - see: restarted
  - touch: done
  - see: Complete

liveness-without-restarts:
  - Pod: {name: exit-0, restartPolicy: Never, containers: [{run: "mark idles; touch /tmp/dead; idle", livenessProbe: *alive}]}
  - Pod: {name: exit-3, restartPolicy: Never, containers: [{run: "trap 'exit 3' TERM; mark idles; touch /tmp/dead; idle", livenessProbe: *alive}]}
  - see: ended.*ended

liveness-has-its-own-grace-period:
  - Pod: {containers: [{run: "trap : TERM; first && touch /tmp/dead; idle", livenessProbe: {<<: *alive, terminationGracePeriodSeconds: 1}}]}
  - see: restarted

liveness-by-http:
  - Pod:
      containers:
        - run: "touch /s/ok; serve"
          startupProbe: {tcpSocket: {port: 8080}, failureThreshold: 1000}
          livenessProbe: {httpGet: {port: 8080, path: /ok}}
        - name: other
  - see: ", Ready"
  - remove: ok
  - see: restarted

liveness-ends-with-the-deletion:
  - Pod: {containers: [{run: "trap 'touch /tmp/dead; log stops' TERM; idle", livenessProbe: {<<: *alive, terminationGracePeriodSeconds: 1}}]}
  - see: ", Ready"
  - delete: Pod/x
  - sleep: 4
  - see: stops

startup-holds-the-other-probes:
  - Pod:
      containers:
        - startupProbe: {run: test -e /s/up, failureThreshold: 1000}
          livenessProbe: {run: mark liveness}
          readinessProbe: {run: mark readiness}
  - see: running
  - touch: up
  - see: liveness
  - remove: up
  - see: ", Ready"

startup-fails:
  - Pod:
      containers:
        - run: "first || touch /tmp/up; touch /tmp/known; idle"
          startupProbe: {run: "await ../tmp/known; test -e /tmp/up", failureThreshold: 1}
  - see: restarted

startup-fails-only-at-its-first-run:
  - Pod: {containers: [{startupProbe: {run: "await marks/c-idles; ! first", failureThreshold: 1, periodSeconds: 20}}]}
  - see: ready, restarted
    difference: Early probes
    sampan: {", restarted.*": ""}

startup-begins-anew-after-a-restart:
  - Pod: {containers: [{run: "first || idle; touch /tmp/up; await go", startupProbe: {run: test -e /tmp/up, failureThreshold: 1000}}]}
  - see: ", Ready"
  - touch: go
  - see: restarted

deletion-before-the-startup:
  - Pod: {containers: [{run: "trap 'log stops' TERM; idle", startupProbe: {tcpSocket: {port: 9}, failureThreshold: 1000}}]}
  - see: running
  - delete: Pod/x
  - see: stops
