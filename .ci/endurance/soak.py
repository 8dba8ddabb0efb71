"""Checks that a server's memory returns after churn, and prints the curve of its anonymous memory.

Twenty pods run throughout. Each round is a rollout, a Job, a namespace with an application, and a custom resource
definition with objects; all have new names, and are deleted again.
"""

import argparse
import itertools
import re
import time
from pathlib import Path
from statistics import mean

from harness import Client, Cluster, Failure, Object, failed, isolate, passed, until

DEPLOYMENTS = "/apis/apps/v1/namespaces/{}/deployments"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
# Seconds between two points of the curve.
INTERVAL = 30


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
    """Prints the anonymous memory of a process."""

    def __init__(self, pid: int) -> None:
        self.pid, self.begun, self.due = pid, time.monotonic(), 0.0
        print("minutes  phase   rounds  anonymous MiB")

    def point(self, phase: str, rounds: int) -> float:
        found = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{self.pid}/status").read_text())
        if not found:
            raise Failure("the server has ended")
        now, size = time.monotonic(), int(found[1]) / 1024
        print(f"{(now - self.begun) / 60:7.1f}  {phase:6}  {rounds:6}  {size:6.1f}  {'#' * round(size)}", flush=True)
        self.due = now + INTERVAL
        return size


def soak(api: Client, pid: int, options: argparse.Namespace) -> None:
    deploy(api, "default", "standing", 17)
    deploy(api, "default", "rolling", 3)
    churn = (rollout, job, namespace, definition)
    # The first round compiles the images and fills what is initialised on first use.
    for step in churn:
        step(api, 1)
    time.sleep(INTERVAL)
    curve = Curve(pid)
    start = curve.point("start", 1)
    busy = []
    end = time.monotonic() + options.churn * 60
    for number in itertools.count(2):
        for step in churn:
            step(api, number)
        if time.monotonic() >= min(curve.due, end):
            busy.append(curve.point("churn", number))
        if time.monotonic() >= end:
            break
    peak = rest = max(busy)
    # The heap reaches its usual size only after the store's first compaction, at ten minutes, so the first quarter must
    # be longer than that. A leak goes on afterwards.
    quarter = max(1, len(busy) // 4)
    growth = mean(busy[-quarter:]) - mean(busy[quarter : 2 * quarter] or busy)
    for _ in range(round(options.idle * 60 / INTERVAL)):
        time.sleep(INTERVAL)
        rest = curve.point("idle", number)
    print(f"start {start:.1f} MiB, peak {peak:.1f} MiB, after {options.idle} idle minutes {rest:.1f} MiB")
    # The server has closed the idle connection.
    api.connection.close()
    results = {
        f"the last quarter of the churn is at most {options.growth} MiB above the second": growth <= options.growth,
        f"the peak is at most {options.peak} MiB above the start": peak - start <= options.peak,
        f"at most {options.stays} MiB have stayed": rest - start <= options.stays,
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
    parser.add_argument("--churn", type=float, default=46, help="minutes of churn")
    parser.add_argument("--idle", type=float, default=6, help="idle minutes after it")
    parser.add_argument("--growth", type=float, default=5, help="MiB by which memory may grow once it has settled")
    # These two leave room above the figures in docs/benchmarks.md, which vary between runs.
    parser.add_argument("--peak", type=float, default=57, help="MiB by which memory may grow during churn")
    parser.add_argument("--stays", type=float, default=30, help="MiB that may stay after the idle minutes")
    options = parser.parse_args()
    isolate()
    with Cluster("soak", options.sampan) as cluster:
        server = cluster.start_node("server", "server", "--bind-address", "127.0.0.1", "--log-level", "warn")
        cluster.await_api()
        soak(cluster.api(), server.pid, options)


if __name__ == "__main__":
    main()
