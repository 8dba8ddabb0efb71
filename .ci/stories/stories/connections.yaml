a-switch-of-the-selector-keeps-connections:
  - clients: [pod, outside]
  - expose: {}
  - server: {name: blue, say: echo 8080}
  - server: {name: green, app: green, say: echo 8080}
  - client: reach {tcp} blue; touch connected; reach {tcp} green; close; sleep 2; send still-there; read
  - await: connected
  - patch: {Service/x: {spec: {selector: {app: green}}}}
  - hear: done
