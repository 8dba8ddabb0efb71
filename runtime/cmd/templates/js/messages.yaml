apiVersion: apps/v1
kind: Deployment
metadata:
  name: {name}
spec:
  # Two pods would take the broker's session from each other.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: {name}
  template:
    metadata:
      labels:
        app: {name}
    spec:
      # Makes 127.0.0.1 this machine instead of the pod. A broker elsewhere does not need it.
      hostNetwork: true
      containers:
        - name: {name}
          image: {name}
          env:
            - name: SAMPAN_MQTT_BROKER
              value: mqtt://127.0.0.1:1883
            - name: SAMPAN_MQTT_CLIENT_ID
              value: {name}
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
