apiVersion: apps/v1
kind: Deployment
metadata:
  name: {name}
spec:
  replicas: 2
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
          ports:
            - name: http
              containerPort: 8080
          env:
            - name: GREETING
              value: Hello
          readinessProbe:
            httpGet:
              path: /
              port: http
          resources:
            requests:
              memory: 16Mi
            limits:
              memory: 128Mi
          volumeMounts:
            - name: data
              mountPath: /var/lib/sqlite
              subPath: sqlite
            - name: data
              mountPath: /var/lib/keyvalue
              subPath: keyvalue
# {mounts}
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
