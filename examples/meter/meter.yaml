# A simulated electricity meter, which speaks Modbus.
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
          image: meter
          args: [device]
          ports: [{containerPort: 1502}]
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
---
apiVersion: v1
kind: Service
metadata:
  name: meter
spec:
  selector: {app: meter}
  ports: [{port: 1502}]
---
# The gateway follows it without a restart.
apiVersion: v1
kind: ConfigMap
metadata:
  name: gateway
data:
  interval: "1"
  LOG_LEVEL: info
---
# Reads the meter and sends the readings over MQTT. What cannot be sent is kept here.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: readings
spec:
  storageClassName: local-path-sized
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: gateway
spec:
  # Never two at a time: both would read the meter.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: gateway}
  template:
    metadata:
      labels: {app: gateway}
    spec:
      containers:
        - name: gateway
          image: meter
          args: [gateway]
          env:
            - {name: METER, value: "meter:1502"}
            - {name: BROKER, value: "collector:1883"}
            - {name: CLIENT_ID, value: gateway}
            - {name: SAMPAN_STORE_DIR, value: /data/store}
          volumeMounts:
            - {name: readings, mountPath: /data}
            - {name: config, mountPath: /etc/config}
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
      volumes:
        - name: readings
          persistentVolumeClaim: {claimName: readings}
        - name: config
          configMap: {name: gateway}
---
# Called for each reading. Between two readings it has no instance.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: alarm
spec:
  # Never two at a time: they would take the broker's session from each other.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: alarm}
  template:
    metadata:
      labels: {app: alarm}
    spec:
      containers:
        - name: alarm
          image: meter-alarm
          env:
            - {name: SAMPAN_MQTT_BROKER, value: "mqtt://collector:1883"}
            - {name: SAMPAN_MQTT_TOPICS, value: meter/energy}
            - {name: budget, value: "20"}
          resources: {requests: {memory: 4Mi}, limits: {memory: 32Mi}}
---
# Stands for the broker in the office: name yours in the gateway's BROKER and the alarm's SAMPAN_MQTT_BROKER instead.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: collector
spec:
  selector:
    matchLabels: {app: collector}
  template:
    metadata:
      labels: {app: collector}
    spec:
      containers:
        - name: collector
          image: meter
          args: [collector]
          ports: [{containerPort: 1883}]
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
---
apiVersion: v1
kind: Service
metadata:
  name: collector
spec:
  selector: {app: collector}
  ports: [{port: 1883}]
