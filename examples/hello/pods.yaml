# Runs once, prints its arguments, environment and files, and ends.
apiVersion: v1
kind: Pod
metadata:
  name: hello
  labels:
    app: hello
spec:
  restartPolicy: Never
  containers:
    - name: hello
      image: sampan/hello
      args: ["from", "$(POD_NAME)"]
      env:
        - name: GREETING
          valueFrom:
            configMapKeyRef:
              name: hello
              key: greeting
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: PASSWORD
          valueFrom:
            secretKeyRef:
              name: hello
              key: password
      volumeMounts:
        - name: config
          mountPath: /etc/config
          readOnly: true
      resources:
        requests:
          memory: 8Mi
        limits:
          cpu: 100m
          memory: 32Mi
  volumes:
    - name: config
      configMap:
        name: hello
---
# Answers HTTP requests; no instance runs while there are none.
apiVersion: v1
kind: Pod
metadata:
  name: hello-http
  labels:
    app: hello
spec:
  containers:
    - name: http
      image: sampan/hello-http
      ports:
        - name: http
          containerPort: 8080
      env:
        - name: GREETING
          valueFrom:
            configMapKeyRef:
              name: hello
              key: greeting
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
      volumeMounts:
        - name: config
          mountPath: /etc/config
          readOnly: true
      resources:
        requests:
          cpu: 50m
          memory: 8Mi
        limits:
          cpu: 500m
          memory: 64Mi
  volumes:
    - name: config
      configMap:
        name: hello
