a-whole-upload:
  - &all {clients: [pod, machine, outside]}
  - expose: {}
  - server: listen 8080; accept; download; send thanks; close
  - client: reach {tcp} server; upload 200; shutdown; read; read
  - hear: &both done.*done

an-aborted-upload:
  - *all
  - expose: {}
  - server: listen 8080; accept; read; send unread; read
  - client: reach {tcp} server; send half; abort
  - &aborted-by-client
    hear: *both
    wasm+pod: &ends {fails: the end}
    difference: Aborts by WebAssembly

an-aborted-download:
  - *all
  - expose: {}
  - server: listen 8080; accept; send half; abort
  - client: reach {tcp} server; read; send unread; read
  - hear: *both
    wasm: *ends
    difference: Aborts by WebAssembly

an-early-response:
  - *all
  - expose: {}
  - server: listen 8080; accept; await uploading; sleep 1; send 413; abort
  - client: reach {tcp} server; touch uploading; upload 100000; read
  - hear: *both

nothing-listens:
  - *all
  - expose: {}
  - server: echo 8080
  - client: reach {tcp} server; sleep 2; connect {closed}
  - hear: done
    rootless+machine: &succeeds {refused: succeeds}
    rootless+outside: *succeeds
    rootless+two-nodes: *succeeds
    difference: Refusals through the proxy

a-service-loses-its-endpoints:
  - *all
  - expose: {}
  - server: echo 8080
  - client: reach {tcp} server; touch connected; await-refusal {tcp}; sleep 2; send still-there; read
  - await: connected
  - patch: {Pod/server: {metadata: {labels: {app: other}}}}
  - hear: done

a-service-is-deleted:
  - *all
  - expose: {}
  - server: echo 8080
  - client: reach {tcp} server; touch connected; await deleted; sleep 3; send still-there; read
  - await: connected
  - delete: Service/x
  - touch: deleted
  - hear: done

the-address-of-a-client:
  - clients: [pod, outside]
  - expose: {}
  - server: listen 8080; accept; recognise
  - client: reach {tcp} server; introduce
  - &recognised
    hear: *both
    two-nodes+outside: {}
    rootless+outside: {}
    outside: {another address: the client's address}
    difference: The client's address

a-pod-calls-itself:
  - expose: {}
  - client: {app: x, say: "listen 8080; await ready; sleep 3; connect {tcp}; accept; close; read"}
  - wait: 1 ready
  - touch: ready
  - hear: done

an-aborted-upload-to-a-device:
  - *all
  - device: listen 8080; accept; read; send unread; read
  - client: reach {tcp} server; send half; abort
  - *aborted-by-client

a-download-that-a-device-aborts:
  - *all
  - device: listen 8080; accept; send half; abort
  - client: reach {tcp} server; read; send unread; read
  - hear: *both

a-device-with-a-node-name:
  - clients: [pod, machine]
  - device: {nodeName: true, say: echo 8080}
  - client: reach {tcp} server; udp-bind 0; udp-reach {udp} server
  - hear: done

a-pod-in-the-hosts-network:
  - expose: {ports: [{name: tcp, port: 8000, targetPort: 8090}]}
  - server: {hostNetwork: true, say: echo 8090}
  - client: reach {tcp} server
  - hear: done

a-late-datagram:
  - *all
  - expose: {}
  - server: udp-bind 8080; udp-accept; sleep 20; udp-send value
  - client: udp-bind 0; udp-reach {udp} server; sleep 19; udp-read
  - hear: *both

a-burst-of-datagrams:
  - *all
  - expose: {}
  - server: udp-bind 8080; udp-accept; udp-count
  - client: udp-bind 0; udp-reach {udp} server; udp-burst 200
  - hear: *both

the-address-of-a-sender:
  - clients: [pod, outside]
  - expose: {}
  - server: udp-bind 8080; udp-accept; udp-recognise
  - client: udp-bind 0; udp-reach {udp} server
  - *recognised

a-sender-follows-the-selector:
  - *all
  - expose: {}
  - server: {name: blue, say: echo 8080}
  - server: {name: green, app: green, say: echo 8080}
  - client: udp-bind 0; udp-reach {udp} blue; touch connected; udp-reach {udp} green
  - await: connected
  - patch: {Service/x: {spec: {selector: {app: green}}}}
  - hear: done

a-closed-udp-port:
  - *all
  - expose: {}
  - server: echo 8080
  - client: reach {tcp} server; sleep 2; udp-bind 0; udp-connect {udp-closed}; udp-send hello; udp-read
  - hear: done
    rootless: {refused: nothing}
    difference: Refusals through the proxy

a-dead-device:
  - clients: [machine, outside]
  - device: echo 8080
  - client: reach {tcp} server; keep-alive; touch connected; read
  - await: connected
  - unplug: server
  - hear: done

a-client-that-pauses:
  - *all
  - expose: {}
  - server: listen 8080; accept; upload 2000; close
  - client: reach {tcp} server; sleep 135; download
  - hear: *both

a-client-out-of-reach:
  - clients: [outside]
  - expose: {}
  - server: listen 8080; accept; await unplugged; send news; read
  - client: reach {tcp} server; touch connected; await plugged; send back; read
  - await: connected
  - unplug: client
  - touch: unplugged
  - sleep: 135
  - plug: client
  - touch: plugged
  - hear: *both
