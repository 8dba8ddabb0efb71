"""Expands the short forms of a story into objects of the API. Pure."""

from pathlib import Path
from typing import Any

from harness import Object

# The API version and the resource of each kind.
KINDS = {
    "Pod": ("v1", "pods"),
    "ConfigMap": ("v1", "configmaps"),
    "Secret": ("v1", "secrets"),
    "Service": ("v1", "services"),
    "Endpoints": ("v1", "endpoints"),
    "Event": ("v1", "events"),
    "EndpointSlice": ("discovery.k8s.io/v1", "endpointslices"),
    "Deployment": ("apps/v1", "deployments"),
    "ReplicaSet": ("apps/v1", "replicasets"),
    "StatefulSet": ("apps/v1", "statefulsets"),
    "DaemonSet": ("apps/v1", "daemonsets"),
    "Job": ("batch/v1", "jobs"),
    "CronJob": ("batch/v1", "cronjobs"),
}
CONTAINER_LISTS = ("initContainers", "containers", "ephemeralContainers")
SELECTOR = {"app": "x"}
# A pod of version N becomes ready with the step `touch: vN`.
SERVER = {
    "containers": [{"run": "await v$V; serve", "readinessProbe": {"tcpSocket": {"port": 8080}}}],
    # An update may delete it before its shell has set the trap, and a Linux container ignores the signal until then.
    "terminationGracePeriodSeconds": 5,
}


def url(namespace: str, reference: str) -> str:
    """The path of KIND[/NAME[/SUBRESOURCE]][?QUERY], in one namespace or in all."""
    kind = reference.split("?")[0].split("/")[0]
    version, resource = KINDS[kind]
    root = "api" if version == "v1" else "apis"
    scope = f"/namespaces/{namespace}" if namespace else ""
    return f"/{root}/{version}{scope}/{resource}{reference.removeprefix(kind)}"


def shell(script: str) -> list[str]:
    return ["sh", "-c", f". /s/container.sh; {script}"]


def action(short: Object) -> Object:
    """A probe or a hook."""
    full = dict(short)
    if "run" in full:
        full["exec"] = {"command": shell(full.pop("run"))}
    return full


def container(short: Object) -> Object:
    full: dict[str, Any] = {"name": "c", "image": "busybox:1", **short}
    if "command" not in full and "args" not in full:
        full["command"] = shell(full.pop("run", "idle"))
    for name in ("startupProbe", "livenessProbe", "readinessProbe"):
        if name in full:
            full[name] = {"periodSeconds": 1, "timeoutSeconds": 60, **action(full[name])}
    for name in ("postStart", "preStop"):
        if name in full:
            full.setdefault("lifecycle", {})[name] = action(full.pop(name))
    version = {"name": "V", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['v']"}}}
    full["env"] = [{"name": "C", "value": full["name"]}, version, *full.get("env", [])]
    full["volumeMounts"] = list(full.get("volumeMounts", []))
    for path, source in {"/s": "story", **full.pop("mounts", {})}.items():
        volume, _, part = source.partition("/")
        full["volumeMounts"].append({"name": volume, "mountPath": path, "subPath": part})
    return full


def template(short: Object, directory: Path) -> Object:
    # The grace period is so long that only a story's own ever ends.
    spec: dict[str, Any] = {"containers": [{}], "terminationGracePeriodSeconds": 600, **short}
    for name in CONTAINER_LISTS:
        if name in spec:
            spec[name] = [container(one) for one in spec[name]]
    volumes = {"story": {"hostPath": {"path": str(directory)}}, **spec.get("volumes", {})}
    spec["volumes"] = [{"name": name, **source} for name, source in volumes.items()]
    return {"metadata": {"labels": {**SELECTOR, "v": "1"}}, "spec": spec}


def expand(kind: str, short: Object, directory: Path) -> Object:
    """The object for a step that names a kind."""
    fields = dict(short)
    name = fields.pop("name", "x")
    if kind == "Pod":
        body = template(fields, directory)
    elif kind in ("ConfigMap", "Secret", "EndpointSlice"):
        body = fields
    elif kind == "Service":
        body = {"spec": {"selector": SELECTOR, "ports": [{"port": 80, "targetPort": 8080}], **fields}}
    elif kind in ("Job", "CronJob"):
        job = {"template": template({"restartPolicy": "Never", **fields.pop("pod")}, directory)}
        body = {"spec": fields | (job if kind == "Job" else {"jobTemplate": {"spec": job}})}
    else:
        pod = template(fields.pop("pod", SERVER), directory)
        body = {"spec": {"selector": {"matchLabels": SELECTOR}, "template": pod, **fields}}
    return {"apiVersion": KINDS[kind][0], "kind": kind, **body, "metadata": {"name": name, **body.get("metadata", {})}}
