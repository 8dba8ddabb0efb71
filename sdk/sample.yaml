# The sample of any language, with a simulated meter and a stand-in for the broker in the same pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: sample
data:
  topic: sample/energy
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: sample
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: sample
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sample}
subjects: [{kind: ServiceAccount, name: default}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sample
spec:
  selector:
    matchLabels: {app: sample}
  template:
    metadata:
      labels: {app: sample}
    spec:
      containers:
        - name: sample
          image: sample
          volumeMounts: [{name: config, mountPath: /etc/config}, {name: data, mountPath: /var/lib}]
          resources: {limits: {memory: 128Mi}}
        - {name: meter, image: meter, args: [device]}
        - {name: collector, image: meter, args: [collector]}
      volumes:
        - {name: config, configMap: {name: sample}}
        - {name: data, emptyDir: {}}
