# Writes a file every second, as a camera or a meter would.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: readings
spec:
  storageClassName: local-path-sized
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: meter
spec:
  selector:
    matchLabels: {app: meter}
  template:
    metadata:
      labels: {app: meter}
    spec:
      containers:
        - name: meter
          image: sampan/toolbox
          command:
            - sh
            - -c
            - |
              trap 'exit 0' TERM
              while :; do
                date >"/data/$(date +%s).txt"
                sleep 1 &
                wait $!
              done
          volumeMounts: [{name: readings, mountPath: /data}]
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
      volumes:
        - name: readings
          persistentVolumeClaim: {claimName: readings}
---
# Keeps the newest files, every minute. One run at a time, and one that fails is tried again.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: prune
spec:
  schedule: "* * * * *"
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 2
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        spec:
          restartPolicy: Never
          containers:
            - name: prune
              image: sampan/toolbox
              env: [{name: KEEP, value: "5"}]
              command:
                - sh
                - -ec
                - |
                  cd /data
                  old=$(ls | sort -rn | tail -n +$((KEEP + 1)))
                  for file in $old; do rm "$file"; done
                  echo "$(echo $old | wc -w) files deleted"
              volumeMounts: [{name: readings, mountPath: /data}]
              resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
          volumes:
            - name: readings
              persistentVolumeClaim: {claimName: readings}
