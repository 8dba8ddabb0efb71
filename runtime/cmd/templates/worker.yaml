apiVersion: apps/v1
kind: Deployment
metadata:
  name: {name}
spec:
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
          env:
            - name: GREETING
              value: Hello
          resources:
            limits:
              memory: 32Mi
          volumeMounts:
            - name: data
              mountPath: /var/lib/sqlite
              subPath: sqlite
            - name: data
              mountPath: /var/lib/keyvalue
              subPath: keyvalue
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: {name}
