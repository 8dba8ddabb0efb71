apiVersion: apps/v1
kind: Deployment
metadata:
  name: {name}
spec:
  # Each pod has variables and schedules of its own, and two must not share the outbox of MQTT in /data. A program without
  # these can have several replicas, and rolling updates.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: {name}
  template:
    metadata:
      labels:
        app: {name}
    spec:
      containers:
        - name: {name}
          image: {name}
          # For another port, also set the variable SAMPAN_JS_PORT.
          ports:
            - name: http
              containerPort: 8080
          env:
            - name: GREETING
              value: Hello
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
            claimName: {name}
---
apiVersion: v1
kind: Service
metadata:
  name: {name}
spec:
  selector:
    app: {name}
  ports:
    - port: 8080
      targetPort: http
