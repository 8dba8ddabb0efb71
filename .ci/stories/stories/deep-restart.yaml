# It stops the node, so it is played alone. WebAssembly pods stop with their node.
linux-pods-keep-their-services:
  - expose: {}
  - server: echo 8080
  - client: >-
      reach {tcp} server; touch connected; await stopped; send old; read; connect {cluster-ip}:8000; read; touch checked;
      sleep 1; resolve x; send again; read; connect {tcp}; read
  - await: connected
  - proxy: stops
  - touch: stopped
  - await: checked
  - sleep: 2
  - proxy: starts
  - hear: done
