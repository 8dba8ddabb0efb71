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
