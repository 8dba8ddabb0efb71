# A strategic merge patch for the Deployment of app.yaml.
spec:
  template:
    spec:
      containers:
        - name: my-app
          env:
            - {name: MACHINE, value: host.sampan.internal}
            - {name: TZ, value: Europe/Berlin}
          readinessProbe: {httpGet: {path: /hello/probe}}
          resources: {limits: {memory: 32Mi}}
