# Reads the meter, by the registers of its data sheet, and publishes the readings.
apiVersion: v1
kind: ConfigMap
metadata:
  name: registers
data:
  meter.conf: |
    [[inputs.modbus]]
      name = "meter"
      controller = "tcp://meter:1502"
      interval = "1s"
      configuration_type = "request"
      exclude_register_type_tag = true

      [[inputs.modbus.request]]
        slave_id = 1
        register = "input"
        fields = [
          { address = 0, name = "voltage", type = "UINT16", scale = 0.1 },
          { address = 1, name = "current", type = "UINT16", scale = 0.01 },
          { address = 2, name = "power", type = "INT32", min = 200, max = 3000 },
          { address = 4, name = "energy", type = "UINT32" },
        ]
---
# Readings wait here while the broker is away.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: poller
spec:
  storageClassName: local-path-sized
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: poller
spec:
  # Two pods would both read the meter.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: poller}
  template:
    metadata:
      labels: {app: poller}
    spec:
      containers:
        - name: poller
          image: sampan/modbus
          env:
            - {name: SAMPAN_MQTT_BROKER, value: "mqtt://broker:1883"}
            # A reading that the broker takes within this time is not written to flash.
            - {name: SAMPAN_MODBUS_WRITE_DELAY, value: 1s}
          volumeMounts:
            - {name: registers, mountPath: /etc/config}
            - {name: data, mountPath: /data}
          resources: {requests: {memory: 1Mi}, limits: {memory: 8Mi}}
      volumes:
        - {name: registers, configMap: {name: registers}}
        - {name: data, persistentVolumeClaim: {claimName: poller}}
