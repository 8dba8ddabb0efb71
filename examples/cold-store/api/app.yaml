apiVersion: apps/v1
kind: Deployment
metadata:
  name: api
spec:
  # Each pod has variables and schedules of its own, and two must not share the outbox of MQTT in /data. A program without
  # these can have several replicas, and rolling updates.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: api
  template:
    metadata:
      labels:
        app: api
    spec:
      containers:
        - name: api
          image: api
          # For another port, also set the variable SAMPAN_JS_PORT.
          ports:
            - name: http
              containerPort: 8080
          env:
            - {name: SAMPAN_MQTT_BROKER, value: "mqtt://broker:1883"}
            - {name: SAMPAN_MQTT_CLIENT_ID, value: api}
          envFrom: [{secretRef: {name: api}}]
          # It needs no probe: the pod is ready when the program has loaded and its port is open.
          resources:
            requests:
              memory: 8Mi
            limits:
              memory: 32Mi
          volumeMounts:
            - name: data
              mountPath: /data
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: api
---
apiVersion: v1
kind: Service
metadata:
  name: api
spec:
  selector:
    app: api
  ports:
    - port: 8080
      targetPort: http
---
# The databases and stores, which all pods share and which outlast them.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: api
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
