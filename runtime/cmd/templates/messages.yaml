apiVersion: apps/v1
kind: Deployment
metadata:
  name: {name}
spec:
  # Two pods would take the broker's session from each other. With the variable SAMPAN_MQTT_GROUP they share the messages.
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
            - name: SAMPAN_MQTT_TOPICS
              value: {name}/names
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
