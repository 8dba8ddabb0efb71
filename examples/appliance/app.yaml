apiVersion: apps/v1
kind: Deployment
metadata:
  name: thermostat
spec:
  # The new pod needs the relay that the old one holds.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: thermostat}
  template:
    metadata:
      labels: {app: thermostat}
    spec:
      containers:
        - name: thermostat
          image: thermostat
          env:
            - {name: TARGET, value: "20"}
          resources:
            limits:
              acme.example/heater: 1
              memory: 8Mi
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: thermostat}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: thermostat
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Mi}
---
# The firmware serves this Service, so it has no selector.
apiVersion: v1
kind: Service
metadata:
  name: firmware
spec:
  ports:
    - port: 80
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: page
spec:
  defaultBackend:
    service:
      name: firmware
      port: {number: 80}
