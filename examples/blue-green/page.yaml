# Two versions run side by side, and the Service says which one answers.
apiVersion: v1
kind: Service
metadata:
  name: page
spec:
  selector:
    app: page
    version: blue
  ports: [{port: 8080, targetPort: http}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: page-blue
spec:
  replicas: 2
  selector:
    matchLabels: {app: page, version: blue}
  template:
    metadata:
      labels: {app: page, version: blue}
    spec:
      containers:
        - name: http
          image: sampan/hello-http
          env: [{name: GREETING, value: Blue}]
          ports: [{name: http, containerPort: 8080}]
          readinessProbe:
            httpGet: {path: /healthz, port: http}
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: page-green
spec:
  replicas: 2
  selector:
    matchLabels: {app: page, version: green}
  template:
    metadata:
      labels: {app: page, version: green}
    spec:
      containers:
        - name: http
          image: sampan/hello-http
          env: [{name: GREETING, value: Green}]
          ports: [{name: http, containerPort: 8080}]
          readinessProbe:
            httpGet: {path: /healthz, port: http}
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
