apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: tasks
          image: tasks
          env: [{name: TASK, value: migrate}]
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: api}}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "5 0 * * *"
  timeZone: ${TZ:=Europe/Berlin}
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          containers:
            - name: tasks
              image: tasks
              env: [{name: TASK, value: report}, {name: TZ, value: "${TZ:=Europe/Berlin}"}]
              resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
              volumeMounts: [{name: data, mountPath: /data}]
          volumes: [{name: data, persistentVolumeClaim: {claimName: api}}]
