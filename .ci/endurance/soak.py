"""Checks that churn leaks nothing in the heaps of a server and an agent, and prints their curves. Run it as root.

Twenty pods run throughout. Each round is a rollout, a Job on each machine, a namespace with an application, and a custom resource
definition with objects; all have new names, and are deleted again. Only Rust's heap is counted; memory cgroups bound the rest.
"""

import argparse
import time
from pathlib import Path
from statistics import linear_regression

from day_lab import Lab
from harness import Client, Failure, Object, failed, passed, until

DEPLOYMENTS = "/apis/apps/v1/namespaces/{}/deployments"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
JOBS = "/apis/batch/v1/namespaces/default/jobs"
# The least seconds of a round. Some parts keep what is new for 15 minutes, so they must not see a rising pace.
ROUND_SECONDS = 6
# The pods of a Job.
PODS = 60
# The most bytes by which a live heap may grow for each pod of its machine's Jobs.
MAX_GROWTH = 50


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


def jobs(api: Client, number: int) -> None:
    names = {node: f"job-{node}-{number}" for node in ("server", "agent")}
    for node, name in names.items():
        pod: Object = {"restartPolicy": "Never", "containers": [{"name": "hello", "image": "sampan/hello"}]}
        pod["nodeSelector"] = {"kubernetes.io/hostname": node}
        spec = {"completions": PODS, "parallelism": 5, "template": {"spec": pod}}
        api.call("POST", JOBS, {"metadata": {"name": name}, "spec": spec})
    for name in names.values():
        await_job(api, f"{JOBS}/{name}")
        api.delete(f"{JOBS}/{name}")


def await_job(api: Client, path: str) -> None:
    until(path, lambda: api.get(path).get("status", {}).get("succeeded") == PODS)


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


def growth_per_pod(live_mib: list[float]) -> float:
    """By how many bytes a curve rises for each pod in its second half. The bounded parts fill during the first.

    The store's buffers make it jump by a megabyte or two, so this is the slope of a line through all its points.
    """
    judged = live_mib[len(live_mib) // 2 :]
    return linear_regression(range(len(judged)), judged).slope * 2**20 / PODS


def churn(lab: Lab, rounds: int) -> dict[str, list[float]]:
    """Returns each machine's live MiB after each round."""
    api, begun = lab.api(), time.monotonic()
    curves: dict[str, list[float]] = {machine.name: [] for machine in lab.machines}
    for number in range(1, rounds + 1):
        due = time.monotonic() + ROUND_SECONDS
        for step in (rollout, jobs, namespace, definition):
            step(api, number)
        time.sleep(max(0, due - time.monotonic()))
        for machine in lab.machines:
            machine.check_alive()
            curves[machine.name].append(machine.usage().live_mib)
        usage = "; ".join(f"{machine.describe()}, {curves[machine.name][-1]:5.2f} MiB live" for machine in lab.machines)
        print(f"{(time.monotonic() - begun) / 60:5.1f}  round {number:3}  {usage}", flush=True)
    return curves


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
        for name, curve in churn(lab, options.rounds).items():
            growth = growth_per_pod(curve)
            report = passed if growth <= MAX_GROWTH else failed
            report(f"the {name}'s heap grows by {growth:.0f} bytes for each pod, of at most {MAX_GROWTH}")
        if "soak.example" in lab.api().send("GET", "/metrics")[1]:
            raise Failure("the metrics name a removed custom resource")


if __name__ == "__main__":
    main()
