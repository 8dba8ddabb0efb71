crash-loop:
  - Pod: {containers: [{run: exit 3}]}
  - glimpse: CrashLoopBackOff, restarted repeatedly

restart-policies:
  - Pod: {name: always, containers: [{name: a, run: first || idle}]}
  - Pod: {name: never, restartPolicy: Never, containers: [{run: exit 3}]}
  - Pod: {name: on-failure, restartPolicy: OnFailure, containers: [{run: "! first"}]}
  - see: restarted.*Failed.*Succeeded

one-of-two-containers-fails:
  - Pod: {restartPolicy: Never, containers: [{name: z, run: exit 3}, {name: a, run: await go}]}
  - see: ended
  - touch: go
  - see: Failed

commands-are-missing:
  - Pod: {name: name, restartPolicy: Never, containers: [{command: [pg_dump]}]}
  - Pod: {name: path, restartPolicy: Never, containers: [{command: [/scripts/backup.sh, "true"]}]}
  - Pod: {name: argument, restartPolicy: Never, containers: [{args: [pg_dump]}]}
  - Pod: {name: in-shell, restartPolicy: Never, containers: [{run: pg_dump}]}
  - Pod: {name: directory, restartPolicy: Never, containers: [{command: [/s]}]}
  - Pod: {name: wrong-path, restartPolicy: Never, containers: [{command: [/scripts/true]}]}
  - see: (ended.*){6}
    difference: Commands of modules
    wasm: {'(argument.*\n.*)128 StartError': '\g<1>127 Error'}

the-command-is-a-mounted-script:
  - ConfigMap: {data: {run.sh: &script "#!/bin/sh\n. /s/container.sh\nlog $0 $1\n", sync: *script}}
  - Pod:
      restartPolicy: Never
      volumes: {v: {configMap: {name: x, defaultMode: 0755}}}
      initContainers:
        - {name: a, command: [/scripts/run.sh, one], mounts: {/scripts: v}}
        - {name: b, command: [/scripts/sync, two], mounts: {/scripts: v}}
      containers: [{command: [run.sh], args: [three], env: [{name: PATH, value: "/scripts:/bin"}], mounts: {/scripts: v}}]
  - see: Succeeded

the-script-is-not-executable:
  - ConfigMap: {data: {run.sh: "#!/bin/sh\nexit 3\n"}}
  - Pod: {restartPolicy: Never, volumes: {v: {configMap: {name: x}}}, containers: [{command: [/v/run.sh], mounts: {/v: v}}]}
  - see: ended
    difference: Modes of files
    wasm: {128 StartError: 3 Error}

images-are-missing:
  - Pod: {containers: [{name: a, image: "localhost:9/missing:1"}, {name: b, image: "missing:1", imagePullPolicy: Never}, {}, {name: d, image: "Not:Valid:"}]}
  - see: ImagePullBackOff.*running

a-missing-image-is-corrected:
  - Pod: {containers: [{image: "localhost:9/missing:1"}]}
  - see: ImagePullBackOff
  - patch: &new-image {Pod/x: {spec: {containers: [{name: c, image: "busybox:2"}]}}}
  - see: ", Ready"

the-image-changes:
  - Pod: {containers: [{preStop: {run: log preStop}}, {name: other}]}
  - see: ", Ready"
  - patch: *new-image
  - see: restarted

the-image-changes-without-restarts:
  - Pod: {restartPolicy: Never}
  - see: ", Ready"
  - patch: *new-image
  - see: ended

the-image-of-an-ended-container-changes:
  - Pod: {restartPolicy: Never, containers: [{run: log runs}, {name: other}]}
  - see: ended
  - patch: *new-image
  - see: ended

the-image-changes-to-a-missing-one-and-back:
  - Pod: {}
  - see: ", Ready"
  - patch: {Pod/x: {spec: {containers: [{name: c, image: "localhost:9/missing:1"}]}}}
  - glimpse: ImagePullBackOff
  - patch: {Pod/x: {spec: {containers: [{name: c, image: "busybox:1"}]}}}
  - see: ", Ready"

termination-messages:
  - Pod:
      restartPolicy: Never
      containers:
        - {name: a, run: echo done >/dev/termination-log}
        - {name: b, run: "echo own path >/tmp/end; exit 1", terminationMessagePath: /tmp/end}
        - {name: c, run: "echo from the log; sleep 1; exit 1", terminationMessagePolicy: FallbackToLogsOnError}
        - {name: d, run: echo not shown, terminationMessagePolicy: FallbackToLogsOnError}
  - see: Failed

out-of-memory:
  - Pod: {name: container, restartPolicy: Never, containers: [{run: &grows "await go; a=12345678; for i in $(seq 24); do a=$a$a; done", resources: {limits: {memory: 32Mi}}}]}
  - Pod: {name: pod, restartPolicy: Never, resources: {limits: {memory: 32Mi}}, containers: [{run: *grows}]}
  - wait: running.*running
  - touch: go
  - see: ended.*ended

a-pending-pod-is-deleted:
  - Pod: {containers: [{image: "missing:1", imagePullPolicy: Never}]}
  - see: ErrImageNeverPull
  - delete: Pod/x
  - see: gone
    difference: Prompt statuses
    sampan: {ContainersNotReady: PodFailed}

a-pending-pod-passes-its-deadline:
  - Pod: {containers: [{image: "missing:1", imagePullPolicy: Never}]}
  - wait: ErrImageNeverPull
  - patch: {Pod/x: {spec: {activeDeadlineSeconds: 1}}}
  - see: Failed

init-containers-run-in-order:
  - Pod: {initContainers: [{name: z, run: log runs}, {name: a, run: "log runs; await go"}], containers: [{run: "log runs; first || idle"}]}
  - see: a runs
  - touch: go
  - see: restarted

an-init-container-fails-once:
  - Pod: {initContainers: [{name: a, run: log runs}, {name: b, run: "log runs; ! first"}]}
  - see: ", Ready"

an-init-container-fails-without-restarts:
  - Pod: {restartPolicy: Never, initContainers: [{name: a, run: exit 3}, {name: b, run: log runs}]}
  - see: Failed

deletion-during-an-init-container:
  - Pod: {initContainers: [{name: a}, {name: b, run: log runs}]}
  - see: running
  - delete: Pod/x
  - see: gone
    difference: Prompt statuses
    sampan: {ContainersNotReady: PodFailed}

the-images-of-init-containers-change:
  - Pod: {initContainers: [{name: a, run: log runs}, {name: b, run: "log runs; await go; ! first"}]}
  - see: b runs
  - patch: {Pod/x: {spec: {initContainers: [{name: a, image: "busybox:2"}, {name: b, image: "busybox:2"}]}}}
  - see: b runs
  - touch: go
  - see: ", Ready"

sidecars-stop-last-and-in-reverse:
  - Pod:
      initContainers:
        - {name: a, restartPolicy: Always, run: &stops "trap 'log stops; sleep 1; log ends; exit 0' TERM; idle"}
        - {name: b, restartPolicy: Always, run: *stops}
      containers: [{run: *stops}]
  - see: ", Ready"
  - delete: Pod/x
  - see: gone

sidecars-are-killed-after-the-grace-period:
  - Pod:
      terminationGracePeriodSeconds: 2
      initContainers: [{name: a, restartPolicy: Always, run: &deaf "trap : TERM; idle"}, {name: b, restartPolicy: Always, run: *deaf}]
      containers: [{run: *deaf}]
  - see: ", Ready"
  - delete: Pod/x
  - see: gone

the-probes-of-a-sidecar:
  - Pod:
      initContainers:
        - name: side
          restartPolicy: Always
          run: serve
          startupProbe: {httpGet: {port: 8080, path: /up}, failureThreshold: 1000}
          readinessProbe: {httpGet: {port: 8080, path: /ok}}
  - see: running
  - touch: up
  - see: c-idles
  - touch: ok
  - see: ", Ready"

a-sidecar-restarts-beside-a-running-container:
  - Pod:
      restartPolicy: Never
      initContainers:
        - {name: side, restartPolicy: Always, run: &once "first || idle; touch /tmp/up; await go", startupProbe: &up {run: test -e /tmp/up, failureThreshold: 1000}}
  - see: ", Ready"
  - touch: go
  - see: restarted

a-sidecar-restarts-during-an-init-container:
  - Pod: {initContainers: [{name: side, restartPolicy: Always, run: *once, startupProbe: *up}, {name: init, run: "log runs; await done"}]}
  - see: init runs
  - touch: go
  - see: restarted
  - touch: done
  - see: "init: ended"

a-sidecar-fails-its-startup:
  - Pod:
      restartPolicy: Never
      initContainers:
        - name: side
          restartPolicy: Always
          run: "first || touch /tmp/up; touch /tmp/known; idle"
          startupProbe: {run: "await ../tmp/known; test -e /tmp/up", failureThreshold: 1}
  - see: ", Ready"

a-sidecar-does-not-fail-its-job:
  - Job:
      pod:
        initContainers: [{name: side, restartPolicy: Always, run: "trap 'log stops; exit 3' TERM; idle", preStop: {run: log preStop}}]
        containers: [{run: await marks/side-idles}]
  - see: Complete

an-init-container-fails-after-a-sidecar:
  - Pod: {restartPolicy: Never, initContainers: [{name: side, restartPolicy: Always}, {name: init, run: "await marks/side-idles; exit 3"}]}
  - see: Failed

the-image-of-a-sidecar-changes:
  - Pod: {initContainers: [{name: side, restartPolicy: Always}]}
  - see: ", Ready"
  - patch: {Pod/x: {spec: {initContainers: [{name: side, image: "busybox:2"}]}}}
  - see: restarted

ephemeral-containers-run-once:
  - Pod: {}
  - wait: ", Ready"
  - debug: {name: fails, run: "log runs; echo why >/dev/termination-log; exit 3"}
  - debug: {name: stays}
  - see: ended.*stays-idles
  - delete: Pod/x
  - see: gone

an-ephemeral-container-during-an-init-container:
  - Pod: {restartPolicy: Never, initContainers: [{name: init, run: await go}], containers: [{run: "true"}]}
  - wait: running
  - debug: {name: debug}
  - see: debug-idles
  - touch: go
  - see: Succeeded

an-ephemeral-container-mounts-an-unused-volume:
  - ConfigMap: {data: {a: "1"}}
  - Pod: {volumes: {v: {configMap: {name: x}}}}
  - wait: ", Ready"
  - debug: {name: debug, run: report 'files /v', mounts: {/v: v}}
  - see: "debug:"

a-resize-restarts-by-its-policy:
  - Pod:
      containers:
        - {name: a, resources: &small {limits: {memory: 64Mi}}}
        - {name: b, resources: *small, resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]}
  - see: ", Ready"
  - patch: {Pod/x/resize: {spec: {containers: [{name: b, resources: {limits: {memory: 96Mi}}}]}}}
  - see: restarted
