# A broker for the readings and the commands.
apiVersion: v1
kind: ConfigMap
metadata:
  name: broker
data:
  mosquitto.conf: |
    listener 1883
    allow_anonymous true
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: broker
spec:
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
          volumeMounts: [{name: config, mountPath: /mosquitto/config}]
          resources: {requests: {memory: 2Mi}, limits: {memory: 8Mi}}
      volumes: [{name: config, configMap: {name: broker}}]
---
apiVersion: v1
kind: Service
metadata:
  name: broker
spec:
  selector: {app: broker}
  ports: [{name: mqtt, port: 1883}]
