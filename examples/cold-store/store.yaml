apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: cold-store}
spec:
  rules:
    - http:
        paths:
          - {path: /api, pathType: Prefix, backend: {service: {name: api, port: {number: 8080}}}}
          - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}
---
apiVersion: v1
kind: Secret
metadata: {name: api, annotations: {sampan.dev/generate: SESSION_KEY}}
stringData: {PASSWORD: "${PASSWORD}", SESSION_KEY: ""}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: broker}
data: {mosquitto.conf: "listener 1883\nallow_anonymous true\n"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: broker}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 300Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: broker}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: broker}}
  template:
    metadata: {labels: {app: broker}}
    spec:
      containers:
        - name: broker
          image: sampan/mqtt
          volumeMounts: [{name: config, mountPath: /mosquitto/config}, {name: data, mountPath: /mosquitto/data}]
          resources: {requests: {memory: 2Mi}, limits: {memory: 16Mi}}
      volumes: [{name: config, configMap: {name: broker}}, {name: data, persistentVolumeClaim: {claimName: broker}}]
---
apiVersion: v1
kind: Service
metadata: {name: broker}
spec: {type: LoadBalancer, selector: {app: broker}, ports: [{port: 1883}]}
