"""Manifests and steps that the checks of Linux pods share."""

import http.client

from checks import equal, eventually
from linux.images import BUSYBOX, PAUSE, SERVER


def container(image=PAUSE, name="c", mounts=None, **fields):
    """`mounts` has paths by volume."""
    mounted = [{"name": volume, "mountPath": path} for volume, path in (mounts or {}).items()]
    return {"name": name, "image": image, "volumeMounts": mounted, **fields}


def script(text, name="c", image=BUSYBOX, **fields):
    return container(image, name, command=["sh", "-c", text], **fields)


def server(**fields):
    return container(SERVER, readinessProbe={"tcpSocket": {"port": 8080}, "periodSeconds": 1}, **fields)


def template(app, *containers, node=None, **spec):
    if node:
        spec["nodeSelector"] = {"kubernetes.io/hostname": node}
    spec = {"terminationGracePeriodSeconds": 1, "containers": list(containers or [container()]), **spec}
    return {"metadata": {"labels": {"app": app}}, "spec": spec}


def create(test, name, *containers, app=None, **spec):
    value = template(app or name, *containers, **spec)
    value["metadata"]["name"] = name
    return test.kind("v1", "Pod").create(value)


def until(test, name, holds, what, kind=("v1", "Pod")):
    """Waits until `holds` accepts the object's status; returns the object."""
    resource = test.kind(*kind)

    def look():
        found = resource.get(name)
        status = found.get("status", {})
        try:
            done = holds(status)
        except LookupError:
            done = False
        assert done, status.get("containerStatuses", status)
        return found

    return eventually(look, f"{name}: {what}")


def has(status, condition):
    return any(one["type"] == condition and one["status"] == "True" for one in status.get("conditions", []))


def ready(test, name):
    return until(test, name, lambda status: has(status, "Ready"), "ready")


def start(test, name, *containers, **spec):
    create(test, name, *containers, **spec)
    return ready(test, name)


def waits(test, name, *reasons):
    """The message with which the pod's first container waits for one of these reasons."""
    found = until(test, name, lambda status: status["containerStatuses"][0]["state"]["waiting"]["reason"] in reasons, reasons)
    return found["status"]["containerStatuses"][0]["state"]["waiting"]["message"]


def log(test, name, **query):
    return test.client.call("GET", test.kind("v1", "Pod").path(name, "log"), query).body.decode()


def lines(test, name, *containers, **spec):
    """Runs a pod to its end; returns the lines of all its containers."""
    create(test, name, *containers, restartPolicy="Never", **spec)
    found = until(test, name, lambda status: status["phase"] in ("Succeeded", "Failed"), "its end")
    text = "".join(log(test, name, container=one["name"]) for one in containers)
    equal(found["status"]["phase"], "Succeeded", text or found["status"].get("containerStatuses"))
    return [" ".join(line.split()) for line in text.splitlines()]


def kubectl(test, *arguments, **more):
    return test.kubectl("-n", test.namespace, *arguments, **more).strip()


def sh(test, name, text, inside="c"):
    return kubectl(test, "exec", name, "-c", inside, "--", "sh", "-c", text)


def becomes(look, wanted):
    eventually(lambda: equal(look(), wanted) or True, "the value")


def gone(test, name):
    pods = test.kind("v1", "Pod")
    eventually(lambda: not pods.exists(name), f"{name} is gone")


def workload(test, kind, name, *containers, pod=None, **spec):
    spec = {"selector": {"matchLabels": {"app": name}}, "template": template(name, *containers, **(pod or {})), **spec}
    test.kind("apps/v1", kind).create({"metadata": {"name": name}, "spec": spec})


def rolled_out(test, name):
    kubectl(test, "rollout", "status", name, "--timeout=110s")


def service(test, name, port=80, target=8080, app=None, **spec):
    spec = {"selector": {"app": app or name}, "ports": [{"name": "main", "port": port, "targetPort": target}], **spec}
    return test.kind("v1", "Service").create({"metadata": {"name": name}, "spec": spec})["spec"]


def get(host, port=80, path="/", **headers):
    """A page, as the first machine gets it."""
    connection = http.client.HTTPConnection(host, port, timeout=10)
    try:
        connection.request("GET", path, headers=headers)
        return connection.getresponse().read().decode().strip()
    except OSError as error:
        raise AssertionError(f"{host}:{port}: {error}") from error
    finally:
        connection.close()
