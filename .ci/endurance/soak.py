"""Checks that churn leaks nothing in a server's heap, and prints the curve of its memory.

Twenty pods run throughout. Each round is a rollout, a Job, a namespace with an application, and a custom resource
definition with objects; all have new names, and are deleted again.
"""

import argparse
import os
import re
import time
from pathlib import Path

from harness import Client, Cluster, Failure, Object, failed, isolate, live_bytes, passed, until

DEPLOYMENTS = "/apis/apps/v1/namespaces/{}/deployments"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
# Seconds between two points of the curve.
INTERVAL = 30
PODS_PER_ROUND = 8
# The most bytes by which the live heap may grow for each pod, and the fewest pods between which that can be seen.
MAX_GROWTH = 50
MIN_PODS = 2000
# The heap of C libraries and its free space are not counted as live, so the whole process has a limit too.
MAX_ANONYMOUS_MIB = 80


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


def job(api: Client, number: int) -> None:
    jobs, name = "/apis/batch/v1/namespaces/default/jobs", f"job-{number}"
    pod = {"restartPolicy": "Never", "containers": [{"name": "hello", "image": "sampan/hello"}]}
    api.call("POST", jobs, {"metadata": {"name": name}, "spec": {"completions": 3, "parallelism": 3, "template": {"spec": pod}}})
    until(name, lambda: api.get(f"{jobs}/{name}").get("status", {}).get("succeeded") == 3)
    api.delete(f"{jobs}/{name}")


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


class Curve:
    """Keeps the server's live bytes after each round, and prints them beside its anonymous memory."""

    def __init__(self, api: Client, pid: int) -> None:
        self.api, self.pid, self.begun, self.due = api, pid, time.monotonic(), 0.0
        self.live: list[int] = []
        print("minutes  rounds  anonymous MiB  least live MiB since the last line")
        self.printed = 0
        self.peak_mib = 0.0

    def record(self) -> None:
        self.live.append(live_bytes(self.api.send("GET", "/metrics")[1]))
        now = time.monotonic()
        if now < self.due:
            return
        found = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{self.pid}/status").read_text())
        if not found:
            raise Failure("the server has ended")
        self.peak_mib = max(self.peak_mib, int(found[1]) / 1024)
        least = min(self.live[self.printed :]) / 2**20
        print(f"{(now - self.begun) / 60:7.1f}  {len(self.live):6}  {int(found[1]) / 1024:13.1f}  {least:6.2f}", flush=True)
        self.due, self.printed = now + INTERVAL, len(self.live)


def growth_per_pod(live: list[int]) -> float:
    """By how many bytes the floor of the curve rises for each pod, from its second third to its last.

    The bounded parts fill during the first third. After that they are emptied again and again, so the least value of a third
    is one with all of them nearly empty.
    """
    third = len(live) // 3
    if third * PODS_PER_ROUND < MIN_PODS:
        raise Failure(f"{len(live)} rounds are too few to show a small leak; give --churn more minutes")
    return (min(live[-third:]) - min(live[-2 * third : -third])) / (third * PODS_PER_ROUND)


def soak(api: Client, pid: int, options: argparse.Namespace) -> None:
    deploy(api, "default", "standing", 17)
    deploy(api, "default", "rolling", 3)
    curve = Curve(api, pid)
    end = time.monotonic() + options.churn * 60
    while time.monotonic() < end:
        for step in (rollout, job, namespace, definition):
            step(api, len(curve.live) + 1)
        curve.record()
    growth = growth_per_pod(curve.live)
    results = {
        f"the heap grows by {growth:.0f} bytes for each pod, of at most {MAX_GROWTH}": growth <= MAX_GROWTH,
        f"the process had {curve.peak_mib:.0f} MiB, of at most {MAX_ANONYMOUS_MIB}": curve.peak_mib <= MAX_ANONYMOUS_MIB,
        "the metrics name no removed custom resource": "soak.example" not in api.send("GET", "/metrics")[1],
    }
    for text, holds in results.items():
        if holds:
            passed(text)
        else:
            failed(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sampan")
    parser.add_argument("--churn", type=float, default=45, help="minutes of churn")
    options = parser.parse_args()
    isolate()
    os.environ["SAMPAN_COUNT_HEAP"] = "1"
    with Cluster("soak", options.sampan) as cluster:
        server = cluster.start_node("server", "server", "--bind-address", "127.0.0.1", "--log-level", "warn")
        cluster.await_api()
        soak(cluster.api(), server.pid, options)


if __name__ == "__main__":
    main()
