apiVersion: batch/v1
kind: Job
metadata:
  name: {name}
spec:
  # How often a failed run is repeated.
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: {name}
          image: {name}
          env:
            - name: GREETING
              value: Hello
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
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: {name}
