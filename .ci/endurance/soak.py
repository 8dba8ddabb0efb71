"""Checks that churn leaks nothing in the heaps of a server and an agent, and prints their curves. Run it as root.

Twenty pods run throughout. Each round is a rollout, a Job on each machine, a namespace with an application, and a custom resource
definition with objects; all have new names, and are deleted again.
"""

import argparse
import time
from pathlib import Path

from day_lab import Lab
from harness import Client, Failure, Object, until
from leaks import Heaps

DEPLOYMENTS = "/apis/apps/v1/namespaces/{}/deployments"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
# The least seconds of a round. Some parts keep what is new for 15 minutes, so they must not see a rising pace.
ROUND_SECONDS = 6


def template(app: str, version: int) -> Object:
    container = {
        "name": "web",
        "image": "sampan/hello-http",
        "env": [{"name": "GREETING", "value": f"version {version}"}],
        "readinessProbe": {"httpGet": {"path": "/healthz", "port": 8080}},
    }
    return {"metadata": {"labels": {"app": app}}, "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}}


def await_rollout(api: Client, path: str) -> None:
    def is_complete() -> bool:
        found = api.get(path)
        status = found.get("status", {})
        counts = {status.get(name) for name in ("replicas", "updatedReplicas", "availableReplicas")}
        return status.get("observedGeneration") == found["metadata"]["generation"] and counts == {found["spec"]["replicas"]}

    until(f"the rollout of {path}", is_complete)


def deploy(api: Client, namespace: str, name: str, replicas: int) -> None:
    named = {"metadata": {"name": name}}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template(name, 0)}
    api.call("POST", DEPLOYMENTS.format(namespace), {**named, "spec": spec})
    service = {"selector": {"app": name}, "ports": [{"port": 8080}]}
    api.call("POST", f"/api/v1/namespaces/{namespace}/services", {**named, "spec": service})
    await_rollout(api, f"{DEPLOYMENTS.format(namespace)}/{name}")


def rollout(api: Client, number: int) -> None:
    path = f"{DEPLOYMENTS.format('default')}/rolling"
    api.call("PATCH", path, {"spec": {"template": template("rolling", number)}})
    await_rollout(api, path)


def namespace(api: Client, number: int) -> None:
    name = f"tenant-{number}"
    path = f"/api/v1/namespaces/{name}"
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
    until("the service account", lambda: api.get(f"{path}/serviceaccounts/default"))
    api.call("POST", f"{path}/configmaps", {"metadata": {"name": "settings"}, "data": {"text": name * 200}})
    api.call("POST", f"{path}/secrets", {"metadata": {"name": "password"}, "stringData": {"text": name}})
    deploy(api, name, f"app-{number}", 2)
    api.delete(path)


def definition(api: Client, number: int) -> None:
    group, plural, kind = f"group{number}.soak.example", f"widgets{number}", f"Widget{number}"
    spec = {"type": "object", "properties": {f"size{number}": {"type": "integer"}, "colour": {"type": "string"}}}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    defined = {"group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": kind}, "versions": versions}
    api.call("POST", DEFINITIONS, {"metadata": {"name": f"{plural}.{group}"}, "spec": defined})
    objects = f"/apis/{group}/v1/namespaces/default/{plural}"
    for index in range(5):
        widget = {"apiVersion": f"{group}/v1", "kind": kind, "metadata": {"name": f"w{index}"}, "spec": {"colour": "red"}}
        api.call("POST", objects, widget)
    for path in (objects, "/openapi/v3", f"/openapi/v3/apis/{group}/v1", "/metrics"):
        api.send("GET", path)
    api.delete(f"{DEFINITIONS}/{plural}.{group}")


def churn(lab: Lab, rounds: int) -> None:
    api, heaps, begun = lab.api(), Heaps(lab), time.monotonic()
    for number in range(1, rounds + 1):
        due = time.monotonic() + ROUND_SECONDS
        rollout(api, number)
        heaps.run_pods()
        namespace(api, number)
        definition(api, number)
        time.sleep(max(0, due - time.monotonic()))
        print(f"{(time.monotonic() - begun) / 60:5.1f}  round {number:3}  {heaps.measure()}", flush=True)
    heaps.judge()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sampan", type=Path)
    parser.add_argument("--rounds", type=int, default=450, help="with fewer, the bounded parts look like a leak")
    parser.add_argument("--memory", default="128M", help="of each machine")
    options = parser.parse_args()
    with Lab("soak", options.sampan, options.memory, options.memory) as lab:
        lab.start()
        api = lab.api()
        deploy(api, "default", "standing", 17)
        deploy(api, "default", "rolling", 3)
        churn(lab, options.rounds)
        if "soak.example" in lab.api().send("GET", "/metrics")[1]:
            raise Failure("the metrics name a removed custom resource")


if __name__ == "__main__":
    main()
