# The gateway's broker. It sends readings and alarms on, and keeps them on its disk while the link is down.
apiVersion: v1
kind: ConfigMap
metadata:
  name: broker
data:
  mosquitto.conf: |
    listener 1883
    allow_anonymous true
    persistence true
    persistence_location /mosquitto/data/
    # A reading that the cloud and the rule take within this time is not written to flash.
    sampan_write_delay_ms 800

    connection cloud
    address cloud:1883
    remote_clientid site-1
    topic modbus/+/+/readings out 1 "" sites/1/
    topic alarms/# out 1 "" sites/1/
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: broker
spec:
  storageClassName: local-path-sized
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 200Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: broker
spec:
  # Two pods cannot share the log.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: broker}
  template:
    metadata:
      labels: {app: broker}
    spec:
      containers:
        - name: broker
          image: sampan/mqtt
          ports: [{name: mqtt, containerPort: 1883}]
          volumeMounts:
            - {name: config, mountPath: /mosquitto/config}
            - {name: data, mountPath: /mosquitto/data}
          resources: {requests: {memory: 2Mi}, limits: {memory: 8Mi}}
      volumes:
        - {name: config, configMap: {name: broker}}
        - {name: data, persistentVolumeClaim: {claimName: broker}}
---
apiVersion: v1
kind: Service
metadata:
  name: broker
spec:
  selector: {app: broker}
  ports: [{name: mqtt, port: 1883}]
