keys-come-change-and-go:
  - ConfigMap: {data: {a: "1", b: "2", .hidden: "3"}, binaryData: {binary: YQ==}}
  - Pod: {volumes: &map {v: {configMap: {name: x}}}, containers: [{run: "report 'files /v; cat /v/.hidden'", mounts: {/v: v}}]}
  - see: a=1
  - patch: {ConfigMap/x: {data: {a: new, b: null, c: ""}}}
  - see: a=new

a-volume-waits-for-its-secret:
  - Pod: {volumes: {v: {secret: {secretName: x}}}, containers: &reader [{run: report 'files /v', mounts: {/v: v}}]}
  - see: ContainerCreating
  - Secret: {stringData: {a: "1"}}
  - see: a=1

a-pod-is-deleted-while-it-waits-for-a-volume:
  - Pod: {volumes: *map, containers: *reader}
  - see: ContainerCreating
  - delete: Pod/x
  - see: gone
    difference: Prompt statuses
    sampan: {ContainersNotReady: PodFailed}

an-unused-volume-is-missing:
  - Pod: {volumes: *map}
  - see: ", Ready"

an-optional-volume-comes-and-goes:
  - Pod: {volumes: {v: {configMap: {name: x, optional: true}}}, containers: *reader}
  - see: ", Ready"
  - ConfigMap: {data: {a: "1"}}
  - see: a=1
  - delete: ConfigMap/x
  - see: ready$

a-deleted-config-map-keeps-its-files:
  - ConfigMap: {data: {a: "1"}}
  - Secret: {stringData: {b: "1"}}
  - Pod:
      volumes: {v: {configMap: {name: x}}, w: {secret: {secretName: x}}}
      containers: &two [{run: report 'files /v; files /w', mounts: {/v: v, /w: w}}]
  - see: a=1
  - delete: ConfigMap/x
  - see: a=1
  - patch: {Secret/x: {stringData: {b: "2"}}}
  - see: b=2
  - ConfigMap: {data: {a: "3"}}
  - see: a=3

a-container-restarts-without-its-config-map:
  - ConfigMap: {data: {a: "1"}}
  - Pod: {volumes: *map, containers: [{run: "log $(files /v); first || idle; await go", mounts: {/v: v}}]}
  - see: a=1
  - delete: ConfigMap/x
  - see: a=1
  - touch: go
  - see: restarted

a-listed-key-is-removed:
  - ConfigMap: {data: {a: "1", b: "1"}}
  - Pod:
      volumes:
        v: {configMap: {name: x, items: &items [{key: a, path: a}, {key: b, path: b}]}}
        w: {configMap: {name: x, items: *items, optional: true}}
      containers: *two
  - see: a=1
  - patch: {ConfigMap/x: {data: {a: "2", b: null}}}
  - see: a=2

keys-in-directories:
  - Secret: {stringData: {a: "1", b: "2"}}
  - Pod:
      volumes: {v: {secret: {secretName: x, items: [{key: a, path: d/e/one}, {key: a, path: again}]}}}
      containers: [{run: report 'files /v; files /v/d/e; readlink /v/d', mounts: {/v: v}}]
  - see: one=1
  - patch: {Secret/x: {stringData: {a: "3"}}}
  - see: one=3

modes-of-files:
  - Secret: {stringData: {a: "1"}}
  - Pod:
      volumes: {v: {secret: {secretName: x, defaultMode: 0400, items: [{key: a, path: a}, {key: a, path: b, mode: 0750}]}}}
      containers: [{run: report 'stat -L -c %a /v/a /v/b', mounts: {/v: v}}]
  - see: sees

a-projected-volume-loses-a-source:
  - ConfigMap: {data: {a: map, both: map}}
  - Secret: {stringData: {both: secret}}
  - Pod:
      volumes:
        v: {projected: {sources: [{configMap: {name: x}}, {secret: {name: x}}]}}
        w: {configMap: {name: x}}
      containers: *two
  - see: a=map
  - delete: Secret/x
  - event: FailedMount
  - see: a=map
  - patch: {ConfigMap/x: {data: {a: new}}}
  - see: a=new

labels-change-in-a-volume:
  - Pod: {volumes: {v: {downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}}}, containers: *reader}
  - see: sees
  - patch: {Pod/x: {metadata: {labels: {app: null, new: label}}}}
  - see: new=

a-resize-changes-a-volume:
  - Pod:
      volumes: {v: {downwardAPI: {items: [{path: limit, resourceFieldRef: {containerName: c, resource: limits.memory, divisor: 1Mi}}]}}}
      containers: [{run: report 'files /v', mounts: {/v: v}, resources: {limits: {memory: 64Mi}}}]
  - see: limit=64
  - patch: {Pod/x/resize: {spec: {containers: [{name: c, resources: {limits: {memory: 96Mi}}}]}}}
  - see: limit=96

the-token-of-the-service-account:
  - Pod: {containers: [{run: &token report 'ls /var/run/secrets/kubernetes.io/serviceaccount || echo nothing'}]}
  - Pod: {name: without, automountServiceAccountToken: false, containers: [{name: d, run: *token}]}
  - see: c sees.*d sees

what-is-read-only:
  - ConfigMap: {data: {a: "1"}}
  - Pod:
      volumes: {v: {configMap: {name: x}}, e: {emptyDir: {}}}
      containers:
        - mounts: {/v: v, /e: e, /etc/app/a: v/a, /tmp/a: v/a, /a: v/a}
          volumeMounts: [{name: e, mountPath: /r, readOnly: true}]
          run: for f in /v/a /v/new /e/new /r/new /etc/app/a /etc/app/new /tmp/a /a /new; do (echo >$f) && log wrote $f; done; idle
  - see: idles

a-read-only-root:
  - Pod: {containers: [{securityContext: {readOnlyRootFilesystem: true}, run: "for f in /new /tmp/new; do (echo >$f) && log wrote $f; done; idle"}]}
  - see: idles
    difference: A writable `/tmp`
    wasm: {marks: "log: c wrote /tmp/new\nmarks"}

an-empty-dir-outlasts-a-container:
  - Pod:
      volumes: {e: {emptyDir: {}}, m: {emptyDir: {medium: Memory}}}
      initContainers: [{name: init, run: echo init >/e/a, mounts: {/e: e}}]
      containers: [{run: "for d in /e /m /tmp; do echo c >>$d/a; done; first || report 'files /e; files /m; files /tmp'", mounts: {/e: e, /m: m}}]
  - see: restarted.*sees

a-sub-path-is-edited:
  - ConfigMap: {data: {a: old, b: old}}
  - Pod: {volumes: *map, containers: [{run: report 'files /v; files /w', mounts: {/v: v, /w/a: v/a}}]}
  - see: a=old
  - patch: {ConfigMap/x: {data: {b: new}}}
  - see: b=new
  - patch: {ConfigMap/x: {data: {a: new}}}
  - see: a=new
    difference: Edits by `subPath`
    sampan: {/w/a=old: /w/a=new, ready: "ready, restarted once, earlier ended 0 Completed"}

a-sub-path-of-a-job-is-edited:
  - ConfigMap: {data: {a: old}}
  - Job: {pod: {restartPolicy: OnFailure, volumes: *map, containers: [{run: report 'files /v; files /w', mounts: {/v: v, /w/a: v/a}}]}}
  - see: a=old
  - patch: {ConfigMap/x: {data: {a: new}}}
  - sleep: 8
  - see: a=new

a-sub-path-is-missing:
  - Pod:
      volumes: {v: {configMap: {name: x, optional: true}}}
      containers: [{run: "report 'test -d /w/a && echo a directory'", mounts: {/w/a: v/a}}]
  - see: "c: "

sub-paths-of-an-empty-dir:
  - Pod:
      volumes: {e: {emptyDir: {}}}
      containers:
        - mounts: {/e: e, /one: e/a/b}
          volumeMounts: [{name: e, mountPath: /two, subPathExpr: $(C)/$(V)}]
          run: touch /one/f /two/g; report 'find /e | sort'
        - {name: empty, env: [{name: EMPTY}], volumeMounts: [{name: e, mountPath: /e, subPathExpr: $(EMPTY)}]}
        - {name: undefined, volumeMounts: [{name: e, mountPath: /e, subPathExpr: $(NONE)}]}
  - see: sees

a-file-inside-another-volume:
  - ConfigMap: {data: {a: mounted}}
  - Pod:
      volumes: {v: {configMap: {name: x}}, e: {emptyDir: {}}}
      initContainers: [{name: init, run: echo own >/e/hidden, mounts: {/e: e}}]
      containers:
        - mounts: {/e: e, /e/a: v/a, /e/hidden: v/a, /e/deep/a: v/a}
          run: >-
            echo new >/e/new; (echo >/e/a) || log no write; rm -f /e/hidden || log no removal; mv /e/hidden /e/moved || log no rename;
            cd /e/deep; report 'files /e; files .; stat -c %s ../a'
        - {name: other, run: report 'files /e', mounts: {/e: e}}
  - see: c sees.*other sees

a-file-inside-a-config-map:
  - ConfigMap: {data: {a: "1"}}
  - Secret: {stringData: {key: secret}}
  - Pod:
      volumes: {v: {configMap: {name: x}}, w: {secret: {secretName: x}}}
      containers: [{run: report 'files /v', mounts: {/v: v, /v/key: w/key}}]
  - glimpse: CrashLoopBackOff, restarted repeatedly
    difference: A file in a ConfigMap's volume
    sampan: {not .*: Ready, waiting .*: "running, started, ready\nc sees: /v/a=1\nc sees: /v/key=secret"}

a-volume-inside-a-config-map:
  - ConfigMap: {data: {a: "1"}}
  - Secret: {stringData: {key: secret}}
  - Pod:
      volumes: {v: {configMap: {name: x}}, w: {secret: {secretName: x}}}
      containers: [{run: report 'files /v; files /v/tls', mounts: {/v/tls: w, /v: v}}]
  - see: sees
  - patch: {ConfigMap/x: {data: {b: "2"}}}
  - see: b=2

a-writable-file-is-shared:
  - Pod:
      volumes: {m: {emptyDir: {medium: Memory}}, e: {emptyDir: {}}}
      initContainers: [{name: init, run: touch /m/a /m/b, mounts: {/m: m}}]
      containers:
        - {run: "echo 1 >/app/a; echo 2 >>/e/b; idle", mounts: {/app/a: m/a, /e: e, /e/b: m/b}}
        - {name: other, run: report 'files /m', mounts: {/m: m}}
  - see: b=2

relative-mount-paths:
  - ConfigMap: {data: {a: "1"}}
  - Pod: {volumes: *map, containers: [{workingDir: /new/directory, run: report 'pwd; files /v; files /w', mounts: {v: v, /w/: v}}]}
  - see: sees

a-host-path-has-the-wrong-type:
  - Pod: {volumes: {v: {hostPath: {path: /run/stories, type: File}}}, containers: *reader}
  - event: FailedMount
  - see: ContainerCreating
