# A strategic merge patch for the workload of app.yaml. The machine's network lets the pod reach upstream.py.
spec:
  template:
    spec:
      hostNetwork: true
      volumes:
        - {name: ca, configMap: {name: ca}}
      containers:
        - name: my-app
          env:
            - {name: UPSTREAM, value: "$UPSTREAM"}
            - {name: SSL_CERT_FILE, value: /etc/ca/ca.crt}
          volumeMounts:
            - {name: ca, mountPath: /etc/ca}
