# Orders outlive their pod.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: orders
spec:
  storageClassName: local-path-sized
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  selector:
    matchLabels: {app: orders}
  template:
    metadata:
      labels: {app: orders}
    spec:
      containers:
        - name: orders
          image: orders
          ports: [{name: http, containerPort: 8080}]
          readinessProbe:
            httpGet: {path: /healthz, port: http}
          volumeMounts: [{name: data, mountPath: /data}]
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: orders}
