# What each site runs. The objects go to the site's namespace, and ${…} is filled in from its ConfigMap "site".
apiVersion: apps/v1
kind: Deployment
metadata:
  name: page
spec:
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
              value: ${GREETING:=Hello} in ${SITE}, version 1,
          readinessProbe:
            httpGet:
              path: /healthz
              port: http
          resources:
            requests:
              memory: ${MEMORY:=8Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: page
spec:
  selector:
    app: page
  ports:
    - name: http
      port: 80
      targetPort: http
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: page
spec:
  defaultBackend:
    service:
      name: page
      port:
        name: http
