# Subscribes to a tank's level over an encrypted session, and lets commands set its limit.
apiVersion: v1
kind: ConfigMap
metadata:
  name: opcua
data:
  plc.conf: |
    [[inputs.opcua_listener]]
      name = "plc"
      endpoint = "opc.tcp://127.0.0.1:4840"
      security_mode = "SignAndEncrypt"
      timestamp = "source"

      [[inputs.opcua_listener.group]]
        name = "tank"
        namespace_uri = "urn:example:plant"
        identifier_type = "s"
        nodes = [
          { name = "level", identifier = "Tank.Level" },
          { name = "limit", identifier = "Tank.Limit", writable = true, min = 10, max = 100 },
        ]
---
# The client's certificate, the server's fingerprint, and the readings that wait for the broker.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: opcua
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: opcua
spec:
  # Two pods would both carry out each command.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: opcua}
  template:
    metadata:
      labels: {app: opcua}
    spec:
      # The simulated server listens on this machine's loopback address. A real one needs neither line.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
        - name: opcua
          image: sampan/opcua
          env: [{name: SAMPAN_MQTT_BROKER, value: "mqtt://broker:1883"}]
          volumeMounts:
            - {name: map, mountPath: /etc/config}
            - {name: data, mountPath: /data}
          resources: {requests: {memory: 2Mi}, limits: {memory: 16Mi}}
      volumes:
        - {name: map, configMap: {name: opcua}}
        - {name: data, persistentVolumeClaim: {claimName: opcua}}
