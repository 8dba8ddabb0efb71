endpoints-follow-readiness:
  - Service: {}
  - Pod: {containers: [{run: serve, readinessProbe: &ok {httpGet: {port: 8080, path: /ok}}}]}
  - see: 1 unready
  - touch: ok
  - see: 1 ready
  - remove: ok
  - see: 1 unready

a-terminating-endpoint:
  - Service: {}
  - touch: ok
  - Pod: {containers: [{run: serve, readinessProbe: *ok, preStop: {run: await go}}]}
  - see: 1 ready
  - delete: Pod/x
  - see: serving, terminating
  - remove: ok
  - see: terminating
  - touch: go
  - see: gone

unready-addresses-are-published:
  - Service: {publishNotReadyAddresses: true}
  - Pod: {containers: [{run: serve, readinessProbe: *ok, preStop: {run: await go}}]}
  - see: 1 ready
  - delete: Pod/x
  - see: terminating

endpoints-by-port-names:
  - Service: {ports: [{name: a, port: 80, targetPort: web}]}
  - Pod: {name: one, containers: [{ports: [{name: web, containerPort: 8081}]}]}
  - Pod: {name: sidecar, initContainers: [{name: side, restartPolicy: Always, ports: [{name: web, containerPort: 8082}]}]}
  - Pod: {name: udp, containers: [{ports: [{name: web, containerPort: 8083, protocol: UDP}]}]}
  - see: (, Ready.*){3}

endpoints-follow-labels-and-selectors:
  - Service: {}
  - Pod: {}
  - see: 1 ready
  - patch: {Pod/x: {metadata: {labels: {app: other}}}}
  - see: none
  - patch: {Service/x: {spec: {selector: {app: other}, ports: [{port: 80, targetPort: 9090}]}}}
  - see: "9090"
  - delete: Service/x
  - see: ready.marks

an-ended-pod-is-no-endpoint:
  - Service: {publishNotReadyAddresses: true}
  - Pod: {restartPolicy: Never, containers: [{run: await go}]}
  - see: 1 ready
  - touch: go
  - wait: Succeeded
  # Kubernetes 1.34 overlooks the end of a pod that was unready before, until it looks at the Service again.
  - patch: {Service/x: {metadata: {labels: {looked: again}}}}
  - see: none

a-headless-service-without-ports:
  - Service: {clusterIP: None, ports: []}
  - Pod: {hostname: h, subdomain: x}
  - Pod: {name: initializing, hostname: i, subdomain: other, initContainers: [{name: init}]}
  - see: 1 ready, 1 unready

deleted-endpoints-come-back:
  - Service: {}
  - Pod: {}
  - see: 1 ready
  - delete: EndpointSlice
  - delete: Endpoints/x
  - see: EndpointSlice.*1 ready

a-udp-host-port:
  - Pod: {containers: &port [{ports: [{containerPort: 5300, hostPort: 5300, protocol: UDP}]}]}
  - see: ", Ready"
  - Pod: {name: second, containers: *port}
  - see: Unschedulable
