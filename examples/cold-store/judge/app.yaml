apiVersion: apps/v1
kind: Deployment
metadata:
  name: judge
spec:
  selector:
    matchLabels:
      app: judge
  template:
    metadata:
      labels:
        app: judge
    spec:
      containers:
        - name: judge
          image: judge
          ports:
            - name: http
              containerPort: 8080
          readinessProbe:
            httpGet:
              path: /ready
              port: http
          resources:
            requests:
              memory: 8Mi
            limits:
              memory: 32Mi
          volumeMounts: [{name: model, mountPath: /model}]
      volumes: [{name: model, image: {reference: model}}]
---
apiVersion: v1
kind: Service
metadata:
  name: judge
spec:
  selector:
    app: judge
  ports:
    - port: 8080
      targetPort: http
