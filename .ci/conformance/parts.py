"""Manifests that several areas use. Every image is one that the program brings, unless `--linux` replaces it."""

# It serves until it is deleted, and its module is small: nothing waits for a compiler.
LASTING = {"name": "c", "image": "sampan/hello-http"}
SHELL = "sampan/toolbox"


def pod(name, labels=None, resources=None, **spec):
    """A pod that runs until it is deleted."""
    container = {**LASTING, **({"resources": resources} if resources else {})}
    return {
        "metadata": {"name": name, "labels": labels or {}},
        "spec": {"terminationGracePeriodSeconds": 0, "containers": [container], **spec},
    }


def template(labels, **spec):
    return {"metadata": {"labels": labels}, "spec": {"terminationGracePeriodSeconds": 0, "containers": [dict(LASTING)], **spec}}


def controller(name, replicas, labels=None, selector=None):
    """A ReplicationController."""
    labels = labels or {"name": name}
    return {
        "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": selector or labels, "template": template(labels)},
    }


def workload(name, replicas, **spec):
    """A Deployment or a ReplicaSet."""
    labels = {"app": name}
    return {
        "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template(labels), **spec},
    }


def definition(group, plural, kind, versions=("v1",), scope="Cluster", schema=None, labels=None):
    """A CustomResourceDefinition that takes anything, unless it has a schema."""
    schema = schema or {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    return {
        "metadata": {"name": f"{plural}.{group}", "labels": labels or {}},
        "spec": {
            "group": group,
            "scope": scope,
            "names": {"plural": plural, "singular": kind.lower(), "kind": kind, "listKind": kind + "List"},
            "versions": [
                {"name": name, "served": True, "storage": number == 0, "schema": {"openAPIV3Schema": schema}}
                for number, name in enumerate(versions)
            ],
        },
    }
