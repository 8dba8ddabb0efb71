"""Checks that no object kills a server of 256 MiB: neither by an extreme number, nor by what is built from it.

The server's OpenAPI names the numeric fields of the objects in extreme_objects.py. Each field gets each extreme value, and
then seeded cases change several fields at once. A refusal is as good as an object that waits. The script needs root.
"""

import argparse
import copy
import itertools
import os
import random
import re
import time
from collections.abc import Iterator
from pathlib import Path

import harness
from extreme_objects import MEBIBYTE, SELECTOR, expanding_pods, template, valid_objects
from harness import Cluster, Failure, Object, check, passed

MEMORY = "256M"
# So many objects exist at a time, for so many seconds.
BATCH, SECONDS = 40, 3
INT32 = [2**31 - 1, 10_000_000, 0, -(2**31)]
VALUES: dict[str, list[int | str]] = {
    "int32": [*INT32],
    "int64": [*INT32, 2**63 - 1, -(2**63)],
    "IntOrString": [*INT32, "2147483647%", "100%"],
    "Quantity": ["7Ei", "9223372036854775807", "9e99", "1n", "0"],
}
Field = tuple[str | int, ...]


def numeric_fields(schemas: Object, schema: Object, value: object, path: Field) -> Iterator[tuple[Field, str]]:
    """The numeric fields in the structures that a value has, whether they are set or not, each with its type."""
    if reference := schema.get("$ref") or schema.get("allOf", [{}])[0].get("$ref"):
        if (name := reference.rsplit(".", 1)[1]) in VALUES:
            yield path, name
            return
        schema = schemas[reference.rsplit("/", 1)[1]]
    if schema.get("type") == "integer":
        yield path, schema.get("format", "int64")
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from numeric_fields(schemas, schema["items"], item, (*path, index))
    elif isinstance(value, dict):
        properties: Object = schema.get("properties") or dict.fromkeys(value, schema.get("additionalProperties", {}))
        for name, inner in properties.items():
            yield from numeric_fields(schemas, inner, value.get(name), (*path, name))


def with_values(base: Object, values: dict[Field, int | str]) -> tuple[str, Object]:
    """A copy of an object with other values, and its description."""
    changed = copy.deepcopy(base)
    for (*parents, last), value in values.items():
        inner = changed
        for part in parents:
            inner = inner[part]  # type: ignore[index]
        inner[last] = value  # type: ignore[index]
    text = ", ".join(f"{'.'.join(map(str, field))}={value}" for field, value in values.items())
    return f"{base['kind']} {text}", changed


def prefix(version: str) -> str:
    return "api/v1" if version == "v1" else f"apis/{version}"


class Server(Cluster):
    """A server in a memory cgroup."""

    work_parent = "/var/tmp"

    def __init__(self, sampan: Path) -> None:
        super().__init__("extremes", sampan)
        own = re.search(r":memory:(.*)", Path("/proc/self/cgroup").read_text())
        parent, limit = (f"memory{own[1]}", "memory.limit_in_bytes") if own else ("", "memory.max")
        self.cgroup = Path("/sys/fs/cgroup", parent, f"sampan-extremes-{os.getpid()}")
        self.cgroup.mkdir()
        (self.cgroup / limit).write_text(MEMORY)
        self.names = itertools.count()

    def close(self) -> None:
        super().close()
        harness.until("the end of the cgroup's processes", lambda: not (self.cgroup / "cgroup.procs").read_text())
        self.cgroup.rmdir()

    def start(self) -> None:
        enter = f'echo $$ >{self.cgroup}/cgroup.procs && exec "$@"'
        self.start_node("server", "server", program=["sh", "-c", enter, "sh", self.sampan])
        self.await_api()

    def create(self, namespace: str, body: Object, name: str = "") -> bool:
        """Returns whether the server has accepted the object."""
        plural = re.sub("y$", "ie", re.sub("s$", "se", body["kind"].lower())) + "s"
        path = f"/{prefix(body['apiVersion'])}/namespaces/{namespace}/{plural}"
        code, text = self.api().send("POST", path, body | {"metadata": {"name": name or f"case-{next(self.names)}"}})
        if code in (404, 500):
            raise Failure(f"{path}: {code} {text}")
        return code < 300

    def survive(self, cases: list[tuple[str, Object]], max_pods: int | None = 2 * BATCH, seconds: int = SECONDS) -> int:
        """Lets objects exist for a while, and deletes them. Returns how many the server has accepted."""
        namespace = f"extremes-{next(self.names)}"
        path = f"/api/v1/namespaces/{namespace}"
        try:
            self.api().call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
            self.wait("the service account", lambda: self.api().get(f"{path}/serviceaccounts/default"))
            self.create(namespace, {"apiVersion": "v1", "kind": "ConfigMap", "data": {"small": "1", "large": MEBIBYTE}}, "data")
            self.create(namespace, workload("Deployment", 1), "neighbour")
            if max_pods:
                # Otherwise one workload would fill the database, which would then refuse the other cases.
                hard = {"count/pods": max_pods, "count/persistentvolumeclaims": max_pods}
                self.create(namespace, {"apiVersion": "v1", "kind": "ResourceQuota", "spec": {"hard": hard}})
            accepted = sum(self.create(namespace, body) for _, body in cases)
            time.sleep(seconds)
            self.remove(path)
        except (Failure, *harness.UNAVAILABLE) as error:
            raise Failure(f"{error}, with: {'; '.join(text for text, _ in cases)}") from error
        if panic := re.search(r".*panicked.*\n.*", (self.work / "server.log").read_text(errors="replace")):
            raise Failure(f"{panic[0]}, with: {'; '.join(text for text, _ in cases)}")
        return accepted

    def remove(self, namespace: str) -> None:
        self.wait("the deletion", lambda: self.api().call("DELETE", namespace))

        def is_gone() -> bool:
            # A pod's grace period may be centuries.
            self.api().send("DELETE", f"{namespace}/pods?gracePeriodSeconds=0")
            return self.api().send("GET", namespace)[0] == 404

        self.wait("the end of the namespace", is_gone, 600)


def workload(kind: str, replicas: int, annotation: str = "") -> Object:
    pods = template("Never" if kind == "Job" else "Always")
    pods["spec"]["containers"][0]["env"] = [{"name": "A", "value": annotation}]
    if kind == "Job":
        return {"apiVersion": "batch/v1", "kind": kind, "spec": {"parallelism": replicas, "template": pods}}
    policy = {"podManagementPolicy": "Parallel"} if kind == "StatefulSet" else {}
    return {
        "apiVersion": "apps/v1",
        "kind": kind,
        "spec": {"replicas": replicas, "selector": SELECTOR, "template": pods} | policy,
    }


def try_numbers(server: Server, chance: random.Random, combinations: int) -> None:
    for base in valid_objects():
        kind = base["kind"]
        check(f"the plain {kind} is accepted", server.survive([(kind, base)], seconds=0), 1)
        schemas = server.api().get(f"/openapi/v3/{prefix(base['apiVersion'])}")["components"]["schemas"]
        schema = next(schema for name, schema in schemas.items() if name.endswith(f".{kind}"))
        found = numeric_fields(schemas, schema["properties"]["spec"], base["spec"], ("spec",))
        # The Pod has the fields of all templates.
        fields = {field: VALUES[type_] for field, type_ in found if "template" not in field}
        cases = [with_values(base, {field: value}) for field, values in fields.items() for value in values]
        for _ in range(combinations):
            some = chance.sample(list(fields), min(len(fields), 3))
            cases.append(with_values(base, {field: chance.choice(fields[field][:2]) for field in some}))
        accepted = sum(server.survive(cases[first : first + BATCH]) for first in range(0, len(cases), BATCH))
        passed(f"{kind}: {len(fields)} fields, {len(cases)} cases, of which {accepted} were accepted")


def try_growth(server: Server) -> None:
    for text, pod in expanding_pods().items():
        check(f"a pod with {text}", server.survive([(text, pod)], seconds=8), 1)
    for kind, size in itertools.product(("Deployment", "StatefulSet", "Job"), (0, 500_000)):
        text = f"a {kind} of ten million pods with {size} bytes of variables, without a ResourceQuota"
        check(text, server.survive([(text, workload(kind, 10_000_000, "x" * size))], None, 20), 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sampan", type=Path, help="a debug build, in which an overflow is a panic")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--combinations", type=int, default=10, help="the seeded cases of each kind")
    parser.add_argument("--only", choices=("growth", "numbers"))
    arguments = parser.parse_args()
    harness.isolate(harness.ADD_INTERFACE)
    print(f"--seed {arguments.seed}")
    with Server(arguments.sampan) as server:
        server.start()
        if arguments.only != "numbers":
            try_growth(server)
        if arguments.only != "growth":
            try_numbers(server, random.Random(arguments.seed), arguments.combinations)


if __name__ == "__main__":
    main()
