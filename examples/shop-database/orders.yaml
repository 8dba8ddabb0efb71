# WebAssembly. It keeps no data, so it can have several replicas.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  replicas: 2
  selector:
    matchLabels: {app: orders}
  template:
    metadata:
      labels: {app: orders}
    spec:
      containers:
        - name: orders
          image: orders
          env: [{name: DATABASE, value: "database:6379"}]
          ports: [{name: http, containerPort: 8080}]
          readinessProbe:
            httpGet: {path: /healthz, port: http}
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
---
# Linux: the image alone decides that.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: database
spec:
  serviceName: database
  selector:
    matchLabels: {app: database}
  template:
    metadata:
      labels: {app: database}
    spec:
      containers:
        - name: redis
          image: redis:7.2-alpine
          args: [redis-server, --dir, /data, --appendonly, "yes", --appendfsync, always, --protected-mode, "no"]
          ports: [{name: redis, containerPort: 6379}]
          readinessProbe:
            tcpSocket: {port: redis}
          volumeMounts: [{name: data, mountPath: /data}]
          resources: {limits: {memory: 128Mi}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        storageClassName: local-path-sized
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Mi}}
---
apiVersion: v1
kind: Service
metadata:
  name: database
spec:
  selector: {app: database}
  ports: [{port: 6379, targetPort: redis}]
---
# The database has no password: of all pods, only those of the orders may connect.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: database
spec:
  podSelector:
    matchLabels: {app: database}
  ingress:
    - from: [{podSelector: {matchLabels: {app: orders}}}]
