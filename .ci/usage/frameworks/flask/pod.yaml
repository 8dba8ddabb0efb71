# A strategic merge patch for the Deployment of app.yaml. The machine's network lets the pod reach Postgres.
spec:
  replicas: 1
  strategy: {type: Recreate}
  template:
    spec:
      hostNetwork: true
      terminationGracePeriodSeconds: 1
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: board}}
        - {name: local, secret: {secretName: local}}
      containers:
        - name: my-app
          ports: [{$patch: replace}, {name: http, containerPort: $PORT}]
          envFrom: [{configMapRef: {name: variables}}]
          volumeMounts:
            - {name: local, mountPath: /app/instance/local.cfg, subPath: local.cfg}
          # The node compiles its SQLite at the first use.
          readinessProbe: {timeoutSeconds: 60, periodSeconds: 2}
          resources: {limits: {memory: 256Mi}}
