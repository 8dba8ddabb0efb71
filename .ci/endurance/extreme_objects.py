"""Valid objects that have as many structures with numbers as a kind allows, and pods that grow by expansion."""

from harness import Object

LABELS = {"app": "extreme"}
SELECTOR = {"matchLabels": LABELS}
MEBIBYTE = "x" * (2**20 - 100)


def template(restart: str = "Always") -> Object:
    container = {"name": "main", "image": "sampan/toolbox", "command": ["sleep", "2"]}
    spec = {"restartPolicy": restart, "terminationGracePeriodSeconds": 0, "containers": [container]}
    return {"metadata": {"labels": LABELS}, "spec": spec}


def rich_pod() -> Object:
    items = [{"key": "small", "path": "file"}]
    limit = {"resource": "limits.memory", "containerName": "main"}
    fields = [{"path": "limit", "resourceFieldRef": limit}]
    resources = {"cpu": "10m", "memory": "8Mi", "ephemeral-storage": "1Mi"}
    volumes = [
        {"name": "disk", "emptyDir": {}},
        {"name": "memory", "emptyDir": {"medium": "Memory"}},
        {"name": "map", "configMap": {"name": "data", "items": items}},
        {"name": "fields", "downwardAPI": {"items": fields}},
        {"name": "token", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}},
    ]
    container = {
        "name": "main",
        "image": "sampan/toolbox",
        "command": ["sleep", "1"],
        "ports": [{"containerPort": 80}],
        "env": [{"name": "LIMIT", "valueFrom": {"resourceFieldRef": limit}}],
        "resources": {"requests": resources, "limits": resources | {"cpu": "1"}},
        "securityContext": {},
        "livenessProbe": {"exec": {"command": ["true"]}},
        "readinessProbe": {"httpGet": {"port": 80}},
        "startupProbe": {"exec": {"command": ["true"]}},
        "lifecycle": {"postStart": {"sleep": {"seconds": 0}}, "preStop": {"sleep": {"seconds": 0}}},
        "volumeMounts": [{"name": volume["name"], "mountPath": f"/{volume['name']}"} for volume in volumes],
    }
    term = {"labelSelector": SELECTOR, "topologyKey": "kubernetes.io/hostname"}
    preferred = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term}]}
    return {
        "containers": [container],
        "volumes": volumes,
        "terminationGracePeriodSeconds": 1,
        "securityContext": {"supplementalGroups": [1]},
        "tolerations": [{"operator": "Exists", "effect": "NoExecute"}],
        "affinity": {"podAntiAffinity": preferred},
        "topologySpreadConstraints": [term | {"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}],
    }


def autoscaler() -> Object:
    rules = {"policies": [{"type": kind, "value": 1, "periodSeconds": 1} for kind in ("Pods", "Percent")]}
    targets = [{"type": "Utilization", "averageUtilization": 50}, {"type": "AverageValue", "averageValue": "1m"}]
    return {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "neighbour"},
        "maxReplicas": 2,
        "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}} for target in targets],
        "behavior": {"scaleUp": rules, "scaleDown": rules},
    }


def valid_objects() -> list[Object]:
    """One or more of each kind that a controller or a node acts upon."""
    workload = {"selector": SELECTOR, "template": template()}
    rolling = {"type": "RollingUpdate", "rollingUpdate": {}}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}, "limits": {"storage": "1Mi"}}}
    stateful = workload | {
        "updateStrategy": rolling,
        "ordinals": {},
        "volumeClaimTemplates": [{"metadata": {"name": "v"}, "spec": claim}],
    }
    job = {"template": template("Never"), "completions": 3}
    indexed = job | {"completionMode": "Indexed", "successPolicy": {"rules": [{"succeededCount": 1}]}}
    affinity = {"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {}}}
    ports = {"protocol": "TCP", "port": 80}
    amounts = {"cpu": "1", "memory": "1Gi"}
    backend = {"service": {"name": "neighbour", "port": {"number": 80}}}
    specs: list[tuple[str, str, Object]] = [
        ("v1", "Pod", rich_pod()),
        ("v1", "ReplicationController", {"selector": LABELS, "template": template()}),
        ("v1", "Service", affinity | {"type": "NodePort", "selector": LABELS, "ports": [ports]}),
        ("v1", "PersistentVolumeClaim", claim),
        ("v1", "ResourceQuota", {"hard": {"count/secrets": "1", "requests.nvidia.com/gpu": "1"}}),
        ("v1", "LimitRange", {"limits": [{"type": "Container", "default": amounts, "maxLimitRequestRatio": {"cpu": "1000"}}]}),
        ("apps/v1", "ReplicaSet", workload),
        ("apps/v1", "Deployment", workload | {"strategy": rolling}),
        ("apps/v1", "DaemonSet", workload | {"updateStrategy": rolling}),
        ("apps/v1", "StatefulSet", stateful),
        ("apps/v1", "StatefulSet", stateful | {"podManagementPolicy": "Parallel"}),
        ("batch/v1", "Job", job),
        ("batch/v1", "Job", indexed),
        ("batch/v1", "CronJob", {"schedule": "* * * * *", "jobTemplate": {"spec": job}}),
        ("autoscaling/v2", "HorizontalPodAutoscaler", autoscaler()),
        ("policy/v1", "PodDisruptionBudget", {"selector": SELECTOR}),
        ("coordination.k8s.io/v1", "Lease", {}),
        ("networking.k8s.io/v1", "NetworkPolicy", {"podSelector": SELECTOR, "ingress": [{"ports": [ports]}]}),
        ("networking.k8s.io/v1", "Ingress", {"defaultBackend": backend}),
    ]
    return [{"apiVersion": version, "kind": kind, "spec": spec} for version, kind, spec in specs]


def expanding_pods() -> dict[str, Object]:
    """Small pods that would take gigabytes. The key `large` of the ConfigMap `data` has a mebibyte."""
    doubling = [{"name": "A", "value": "x"}] + [{"name": "A", "value": "$(A)$(A)"}] * 40
    large = {"name": "A", "valueFrom": {"configMapKeyRef": {"name": "data", "key": "large"}}}
    literal = {"name": "A", "value": "x" * 100_000}
    items = [{"key": "large", "path": f"file{number}"} for number in range(2000)]
    sources = [{"configMap": {"name": "data", "items": [item]}} for item in items]
    mount = {"name": "v", "mountPath": "/v"}
    many = [f"v{number}" for number in range(2000)]

    def pod(container: Object, volumes: list[Object], copies: int = 1) -> Object:
        spec = template()["spec"]
        containers = [spec["containers"][0] | container | {"name": f"c{number}"} for number in range(copies)]
        return {"apiVersion": "v1", "kind": "Pod", "spec": spec | {"containers": containers, "volumes": volumes}}

    return {
        "variables that double each other": pod({"env": doubling}, []),
        "arguments that repeat a variable": pod({"env": [large], "args": ["$(A)"] * 2000}, []),
        "variables that repeat a key": pod({"env": [large | {"name": name} for name in many]}, []),
        "sources that repeat a ConfigMap": pod(
            {"envFrom": [{"prefix": name, "configMapRef": {"name": "data"}} for name in many]}, []
        ),
        "containers that repeat a key": pod({"env": [large], "command": ["sleep", "99"]}, [], 400),
        "a probe that repeats a variable": pod(
            {"env": [literal], "command": ["sleep", "99"], "readinessProbe": {"exec": {"command": ["$(A)" * 20_000]}}}, []
        ),
        "a sub-path that repeats a variable": pod(
            {"env": [large], "volumeMounts": [mount | {"subPathExpr": "$(A)" * 2000}]}, [{"name": "v", "emptyDir": {}}]
        ),
        "items that repeat a key": pod({"volumeMounts": [mount]}, [{"name": "v", "configMap": {"name": "data", "items": items}}]),
        "projections that repeat a key": pod({"volumeMounts": [mount]}, [{"name": "v", "projected": {"sources": sources}}]),
        "volumes that repeat a ConfigMap": pod(
            {"volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in many]},
            [{"name": name, "configMap": {"name": "data"}} for name in many],
        ),
    }
