"""What users do during the random day. Each function checks its result; `tidy` removes what they leave behind."""

import hashlib
import json
import random
import re
import shutil
from collections.abc import Callable
from pathlib import Path

from day_lab import REGISTRY, Lab, eventually
from harness import Failure, Object, run

PROJECT = Path(__file__).resolve().parents[2]
PODS = "/api/v1/namespaces/default/pods"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
# The label of what `tidy` deletes.
TEMPORARY = {"day": "temporary"}

Step = Callable[[Lab, random.Random], None]


def pod_spec(node: str, image: str, **container: object) -> Object:
    return {"nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [{"name": "main", "image": image, **container}]}


def deployment(name: str, node: str, replicas: int, greeting: str) -> Object:
    labels = {"app": name}
    spec = pod_spec(node, "sampan/hello-http", env=[{"name": "GREETING", "value": greeting}])
    # With a node's name, a pod that the node refuses would be replaced without a pause.
    spec["nodeSelector"] = {"kubernetes.io/hostname": spec.pop("nodeName")}
    template = {"metadata": {"labels": labels}, "spec": spec}
    wanted = {"replicas": replicas, "revisionHistoryLimit": 2, "selector": {"matchLabels": labels}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": wanted}


def apply(lab: Lab, chance: random.Random) -> None:
    node = chance.choice(lab.machines).name
    manifest = deployment(f"web-{node}", node, chance.randint(1, 10), str(chance.random()))
    run("kubectl", "apply", *chance.choice([[], ["--server-side", "--force-conflicts"]]), "-f", "-", stdin=json.dumps(manifest))
    run("kubectl", "rollout", "status", f"deployment/web-{node}", "--timeout=120s")


def helm(_: Lab, chance: random.Random) -> None:
    # An upgrade that a fault has interrupted blocks all later ones.
    run("kubectl", "delete", "secret", "-l", "owner=helm,status notin (deployed,superseded)")
    options = ["--wait", "--timeout=120s", "--history-max=3", f"--set=greeting=hello{chance.getrandbits(32)}"]
    run("helm", "upgrade", "--install", "chart", PROJECT / ".ci/usage/chart", *options)


def release(lab: Lab, chance: random.Random) -> None:
    key, bundle, counter = lab.work / "vendor.pem", lab.work / "shop.bundle", lab.work / "version"
    if not key.exists():
        run(lab.sampan, "bundle", "key", key)
    version = int(counter.read_text()) + 1 if counter.exists() else 1
    counter.write_text(str(version))
    spec = {"readyTimeout": "2m", "minReady": "2s"}
    owner = {"apiVersion": "sampan.dev/v1", "kind": "Release", "metadata": {"name": "shop"}, "spec": spec}
    run("kubectl", "apply", "-f", "-", stdin=json.dumps(owner))
    text = chance.randbytes(chance.randint(1, 50_000)).hex()
    settings = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "shop"}, "data": {"text": text}}
    objects = [deployment("shop", chance.choice(lab.machines).name, 2, text[:8]), settings]
    manifests = "".join(f"---\n{json.dumps(found)}\n" for found in objects)
    run(lab.sampan, "bundle", "make", bundle, "-", "--name", "shop", "--key", key, "--version", str(version), stdin=manifests)
    run(lab.sampan, "bundle", "apply", bundle, "--key", f"{key}.pub", "--data-dir", lab.server.data, "--wait")
    if lab.api().get(f"{CONFIG_MAPS}/shop")["data"]["text"] != text:
        raise Failure(f"version {version} of the release is reported as installed, but is not")


def publish(directory: Path, module: bytes) -> None:
    """Writes the files from which a web server answers the requests of a pull."""

    def blob(kind: str, content: bytes) -> Object:
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        (directory / "blobs" / digest).write_bytes(content)
        return {"mediaType": kind, "digest": digest, "size": len(content)}

    for name in ("blobs", "manifests"):
        (directory / name).mkdir(parents=True)
    config = blob("application/vnd.wasm.config.v0+json", b'{"architecture": "wasm", "os": "wasip2"}')
    kind = "application/vnd.oci.image.manifest.v1+json"
    manifest = {"schemaVersion": 2, "mediaType": kind, "config": config, "layers": [blob("application/wasm", module)]}
    (directory / "manifests/1").write_text(json.dumps(manifest))


def pull(lab: Lab, chance: random.Random) -> None:
    """Runs a new module with a custom section of up to 30 MB. A node may refuse a large one, if it names memory as the cause."""
    name, section = f"pulled-{chance.getrandbits(32):x}", b"\x01x" + chance.randbytes(chance.choice([100, 2 << 20, 30 << 20]))
    length = bytes(len(section) >> 7 * index & 127 | 128 * (index < 4) for index in range(5))
    publish(lab.work / "registry/v2" / name, (PROJECT / "modules/dist/hello.wasm").read_bytes() + b"\0" + length + section)
    spec = pod_spec(chance.choice(lab.machines).name, f"{REGISTRY}/{name}:1") | {"restartPolicy": "Never"}
    lab.api().call("POST", PODS, {"metadata": {"name": name, "labels": TEMPORARY}, "spec": spec})

    def has_ended() -> bool:
        status = lab.api().get(f"{PODS}/{name}")["status"]
        is_refused = len(section) > 1 << 20 and "memory" in json.dumps(status.get("containerStatuses"))
        if status["phase"] != "Succeeded" and not is_refused:
            raise Failure(run("kubectl", "events", f"--for=pod/{name}"))
        return True

    eventually(f"the pod {name}", has_ended, 120)


def backup(lab: Lab, chance: random.Random) -> None:
    snapshot, passphrase = lab.work / "backup.snap", lab.work / "passphrase"
    snapshot.unlink(missing_ok=True)
    passphrase.write_text("some long words\n")
    options = chance.choice([[], ["--passphrase-file", str(passphrase)]])
    run(lab.sampan, "snapshot", "save", snapshot, "--data-dir", lab.server.data, *options)
    run(lab.sampan, "snapshot", "status", snapshot, *options)


def execute(lab: Lab, chance: random.Random) -> None:
    text = chance.randbytes(chance.choice([10, 1 << 20])).hex()
    if run("kubectl", "exec", "-i", f"shell-{chance.choice(lab.machines).name}", "--", "cat", stdin=text) != text:
        raise Failure("exec has not returned its input")


def logs(lab: Lab, chance: random.Random) -> None:
    if "tick" not in run("kubectl", "logs", f"shell-{chance.choice(lab.machines).name}"):
        raise Failure("the log lacks the pod's output")


def dashboard(lab: Lab, _: random.Random) -> None:
    api = lab.api()
    for path in ("/ui/", "/ui/app.js", "/api/v1/pods", "/api/v1/events", "/apis/metrics.k8s.io/v1beta1/nodes", "/metrics"):
        code, text = api.send("GET", path)
        if code != 200:
            raise Failure(f"GET {path}: {code} {text}")


def definition(lab: Lab, chance: random.Random) -> None:
    """Defines a custom resource with a schema of up to 500 kB, and reads the documents that describe it."""
    leaves = {f"field{n}": {"type": "string", "description": f"The field {n} says something. " * 4} for n in range(30)}
    groups = {f"group{n}": {"type": "object", "properties": leaves} for n in range(chance.randint(1, 100))}
    schema = {"openAPIV3Schema": {"type": "object", "properties": groups}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {"group": "day.example", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"}, "versions": versions}
    metadata = {"name": "things.day.example", "labels": TEMPORARY}
    manifest = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": metadata, "spec": spec}
    run("kubectl", "create", "-f", "-", stdin=json.dumps(manifest))
    eventually("the explanation", lambda: "says something" in run("kubectl", "explain", "things.group0.field0"), 60)
    run("kubectl", "get", "--raw", "/openapi/v2")


def tidy(lab: Lab) -> bool:
    # kubectl would delete five objects a second.
    lab.api().call("DELETE", f"{CONFIG_MAPS}?labelSelector=day%3Dtemporary")
    run("kubectl", "delete", "pods,customresourcedefinitions", "-l", "day=temporary", "--timeout=60s")
    for machine in lab.machines:
        for image in set(re.findall(rf"{REGISTRY}/pulled-\w+:1", run(lab.sampan, "image", "ls", "--data-dir", machine.data))):
            run(lab.sampan, "image", "rm", image, "--data-dir", machine.data)
    shutil.rmtree(lab.work / "registry/v2", ignore_errors=True)
    return True


WORK: list[Step] = [apply, helm, release, pull, backup, execute, logs, dashboard, definition]
