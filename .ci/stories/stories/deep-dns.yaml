names-of-a-service:
  - expose: {}
  - ask: [A x, AAAA x, TXT x, A missing, SRV _tcp._tcp.x, SRV _udp._udp.x, SRV _missing._tcp.x, PTR Service/x]
  - hear: "A x: NOERROR"

names-of-its-endpoints:
  - expose: {}
  - server: echo 8080
  - ask: [PTR Pod/server, A server.x]
  - hear: "server: NOERROR"

an-empty-headless-service:
  - expose: &headless {type: ClusterIP, clusterIP: None}
  - ask: [A x, AAAA x, SRV x, SRV _tcp._tcp.x]
  - hear: NXDOMAIN
  - server: echo 8080
  - hear: "A x: NOERROR"
  - delete: Pod/server
  - hear: "^A x: NXDOMAIN"

a-headless-service-with-host-names:
  - expose: *headless
  - server: {name: one, hostname: one, subdomain: x, say: echo 8080}
  - server: {name: two, say: echo 8080}
  - ask: [A x, A one.x, A two.x, SRV _tcp._tcp.x, PTR Pod/one, PTR Pod/two]
  - hear: A POD, A POD
  - client: resolve x; resolve one.x; resolve missing
  - hear: done

an-unready-pod-has-no-name:
  - expose: *headless
  - Pod: {hostname: h, subdomain: x, containers: [{run: serve, readinessProbe: {httpGet: {port: 8080, path: /ok}}}]}
  - wait: 1 unready
  - ask: [A x, A h.x, PTR Pod/x]
  - hear: NXDOMAIN
  - touch: ok
  - hear: "h.x: NOERROR"

a-pod-without-a-service:
  - Pod: {}
  - wait: ", Ready"
  - ask: [PTR Pod/x, A 10-42-0-7.default.pod.cluster.local.]
  - hear: NOERROR

an-external-name:
  - expose: {}
  - Service: {name: alias, type: ExternalName, externalName: kubernetes.default.svc.cluster.local, selector: null}
  - ask: [A alias, CNAME alias, A below.alias]
  - hear: "A alias: NOERROR"
