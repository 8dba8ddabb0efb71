variables-refer-to-earlier-ones:
  - Pod:
      containers:
        - env: [{name: A, value: "1"}, {name: B, value: "$(A) $(D) $$(A) $(A"}, {name: D, value: "4"}, {name: A, value: "2"}, {name: E}]
          command: [sh, -c, '. /s/container.sh; log "$A|$B|${E-unset}|$0|$1"; idle', $(D), $$(D)$(NONE)]
  - see: ", Ready"

variables-from-whole-objects:
  - ConfigMap: {data: {X_A: map, X_B: map, X_C: map}, binaryData: {X_D: YQ==}}
  - Secret: {stringData: {X_B: secret}}
  - Pod:
      containers:
        - envFrom: [{configMapRef: {name: x}}, {secretRef: {name: x}}, {prefix: P_, secretRef: {name: x}}, {secretRef: {name: none, optional: true}}]
          env: [{name: X_C, value: own $(X_A)}]
          run: report 'env | grep X_ | sort'
  - see: sees

variables-with-odd-names:
  - ConfigMap: {data: {1st: a, a.b-c: b}}
  - Pod: {containers: [{envFrom: [{configMapRef: {name: x}}], command: [sh, -c, '. /s/container.sh; log $0 $1; idle', $(1st), $(a.b-c)]}]}
  - see: ", Ready"

a-variable-waits-for-its-key:
  - Pod:
      containers:
        - env:
            - {name: A, valueFrom: {secretKeyRef: {name: x, key: a}}}
            - {name: B, valueFrom: {secretKeyRef: {name: x, key: b, optional: true}}}
          run: log $A ${B-unset}; idle
  - see: ConfigError
  - Secret: {stringData: {other: "1"}}
  - see: ConfigError
  - patch: {Secret/x: {stringData: {a: "1"}}}
  - see: ", Ready"

variables-change-at-a-restart:
  - ConfigMap: {data: {A: old}}
  - Deployment:
      pod: &reads
        volumes: {v: {configMap: {name: x, optional: true}}}
        containers:
          - envFrom: [{configMapRef: {name: x}}]
            mounts: {/v: v}
            # The volume tells when the node knows of the change.
            run: "log $A; first || idle; await go; while grep -qs old /v/A; do sleep 0.5; done"
  - see: ", Ready"
  - patch: {ConfigMap/x: {data: {A: new}}}
  - sleep: 8
  - see: old
  - touch: go
  - wait: restarted.*new

the-source-of-variables-is-deleted:
  - ConfigMap: {data: {A: old}}
  - Pod: *reads
  - see: ", Ready"
  - delete: ConfigMap/x
  - see: ", Ready"
  - touch: go
  - glimpse: ConfigError
  - ConfigMap: {data: {A: new}}
  - see: restarted.*new

variables-from-the-pod:
  - Pod:
      containers:
        - resources: {requests: {cpu: 10m}, limits: {cpu: 1500m, memory: 65M}}
          env:
            - {name: X_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: X_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: X_HOST, valueFrom: {fieldRef: {fieldPath: status.hostIPs}}}
            - {name: X_ACCOUNT, valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}}
            - {name: X_ABSENT, valueFrom: {fieldRef: {fieldPath: "metadata.annotations['none']"}}}
            - {name: X_CPUS, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
            - {name: X_MILLIS, valueFrom: {resourceFieldRef: {resource: requests.cpu, divisor: 1m}}}
            - {name: X_MEMORY, valueFrom: {resourceFieldRef: {resource: requests.memory, divisor: 1Mi}}}
          run: report 'env | grep ^X_ | sort'
  - see: sees

a-variable-has-the-limit-of-the-pod:
  - Pod:
      resources: {limits: {memory: 64Mi}}
      containers: [{env: [{name: A, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}], run: "log $A; idle"}]
  - see: ", Ready"

variables-of-services:
  - Service: {name: my-db, selector: {app: none}, ports: [{name: a-b, port: 80}, {name: dns, port: 53, protocol: UDP}]}
  - Service: {name: my-headless, selector: {app: none}, clusterIP: None}
  - see: none.*none
  - Pod: {containers: [{run: &names "report 'env | grep -e ^MY_ -e ^KUBERNETES_S | cut -d= -f1 | sort'"}]}
  - Pod: {name: unlinked, enableServiceLinks: false, containers: [{name: d, run: *names}]}
  - see: c sees.*d sees

host-names:
  - Pod:
      hostname: h
      subdomain: d
      hostAliases: [{ip: 192.0.2.7, hostnames: [one, two]}]
      containers: [{run: "report 'hostname; echo $HOSTNAME; grep -e one -e h.d /etc/hosts | cut -f2-; grep search /etc/resolv.conf'"}]
  - Pod: {name: full, hostname: h, subdomain: d, setHostnameAsFQDN: true, containers: [{name: d, run: report hostname}]}
  - see: c sees.*d sees
