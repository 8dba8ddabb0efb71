# Two pods behind one address. Change the greeting or the number of replicas and apply the file again.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: page
  labels:
    app: page
spec:
  replicas: 2
  selector:
    matchLabels:
      app: page
  template:
    metadata:
      labels:
        app: page
    spec:
      containers:
        - name: http
          image: sampan/hello-http
          ports:
            - name: http
              containerPort: 8080
          env:
            - name: GREETING
              value: Hello from behind a Service
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          readinessProbe:
            httpGet:
              path: /
              port: http
          resources:
            requests:
              cpu: 50m
              memory: 8Mi
            limits:
              cpu: 500m
              memory: 64Mi
---
apiVersion: v1
kind: Service
metadata:
  name: page
  labels:
    app: page
spec:
  selector:
    app: page
  ports:
    - name: http
      port: 8080
      targetPort: http
