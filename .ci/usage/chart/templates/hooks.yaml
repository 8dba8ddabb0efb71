apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-before
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers: [{ name: before, image: busybox, command: [sh, -c, "echo before revision {{ .Release.Revision }}"] }]
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  annotations: { helm.sh/hook: test }
spec:
  restartPolicy: Never
  containers:
    - name: fetch
      image: busybox
      command: [sh, -c, 'wget -qO- http://{{ .Release.Name }}/ | grep -q {{ .Values.greeting }}']
