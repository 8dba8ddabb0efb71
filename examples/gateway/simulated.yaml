# What a real gateway has outside itself: the meter, and the broker in the cloud.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: meter
spec:
  selector:
    matchLabels: {app: meter}
  template:
    metadata:
      labels: {app: meter}
    spec:
      containers:
        - name: meter
          image: sampan/modbus
          args: [simulate]
          ports: [{name: modbus, containerPort: 1502}]
          volumeMounts: [{name: registers, mountPath: /etc/config}]
          resources: {requests: {memory: 1Mi}, limits: {memory: 8Mi}}
      volumes: [{name: registers, configMap: {name: registers}}]
---
apiVersion: v1
kind: Service
metadata:
  name: meter
spec:
  selector: {app: meter}
  ports: [{name: modbus, port: 1502}]
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: cloud
  annotations: {sampan.dev/substitute: disabled}
data:
  mosquitto.conf: |
    listener 1883
    allow_anonymous true
    persistence true
    persistence_location /mosquitto/data/
  # Prints the alarms that reach the cloud, and every tenth reading with the number of all.
  main.js: |
    let readings = 0;

    export const messages = {
      "sites/#": (message) => {
        if (!message.topic.endsWith("/readings")) console.log(message.topic, message.text());
        else if (readings++ % 10 === 0) console.log(`reading ${readings}:`, message.topic, message.text());
      },
    };
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: cloud
spec:
  storageClassName: local-path-sized
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 200Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cloud
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: cloud}
  template:
    metadata:
      labels: {app: cloud}
    spec:
      containers:
        - name: cloud
          image: sampan/mqtt
          ports: [{name: mqtt, containerPort: 1883}]
          volumeMounts:
            - {name: config, mountPath: /mosquitto/config}
            - {name: data, mountPath: /mosquitto/data}
          resources: {requests: {memory: 2Mi}, limits: {memory: 8Mi}}
      volumes:
        - {name: config, configMap: {name: cloud}}
        - {name: data, persistentVolumeClaim: {claimName: cloud}}
---
apiVersion: v1
kind: Service
metadata:
  name: cloud
spec:
  selector: {app: cloud}
  ports: [{name: mqtt, port: 1883}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: collector
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: collector}
  template:
    metadata:
      labels: {app: collector}
    spec:
      containers:
        - name: collector
          image: sampan/js
          env:
            - {name: SAMPAN_MQTT_BROKER, value: "mqtt://cloud:1883"}
            - {name: SAMPAN_MQTT_CLIENT_ID, value: collector}
          volumeMounts: [{name: scripts, mountPath: /etc/scripts}]
          resources: {requests: {memory: 3Mi}, limits: {memory: 8Mi}}
      volumes: [{name: scripts, configMap: {name: cloud}}]
