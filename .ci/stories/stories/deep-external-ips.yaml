an-external-ip-that-is-routed-to-the-node:
  - clients: [outside]
  - expose: {externalIPs: [203.0.113.7]}
  - server: echo 8080
  - client: reach 203.0.113.7:8000 server; udp-bind 0; udp-reach 203.0.113.7:8000 server
  - hear: done
